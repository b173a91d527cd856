//! Tests how tenants share the workers, and their limits.

use serde_json::json;
use sluice_tests::kafka::TestRecord;

use super::{delivery_counts, new_queue, offsets, receive_during, wait_for_description};

#[tokio::test]
async fn the_tenant_with_the_fewest_in_flight_goes_next_up_to_its_limit() {
    let (topic, queue) = new_queue(1).await;
    let jobs =
        |tenant: &'static str| (0..4).map(move |_| TestRecord::value("job").header("shop", tenant));
    let limit = |most: u32| json!({"tenant_header": "shop", "tenant_max_in_flight": most});
    let long = json!({"visibility_ms": 600_000});
    queue.configure(limit(3)).await.expect(200);
    topic.produce(jobs("slow")).await;
    queue.receive_count(2, long.clone()).await;
    topic.produce(jobs("fast")).await;
    wait_for_description(&queue, "workable", 6).await;

    for offset in 4..8 {
        let messages = queue.receive_count(1, long.clone()).await;
        assert_eq!(offsets(&messages), [offset]);
        queue.ack(&messages).await;
    }

    queue.receive_count(1, long).await;
    wait_for_description(&queue, "limited_by", json!(["tenant_max_in_flight"])).await;
    let raise = async {
        queue.configure(limit(4)).await.expect(200);
    };
    assert_eq!(delivery_counts(&receive_during(&queue, raise).await), [1]);
}
