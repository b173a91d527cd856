//! Tests that the way in which a request is written does not change what it may do.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, unique};

use super::{NodeWithRules, billing_session, create_topic, subscribe};

#[tokio::test]
async fn a_path_with_encoded_letters_needs_the_same_rights() {
    let node = NodeWithRules::shared().await;
    let [billing, twin, shop] = ["billing", "twin", "shop"].map(|name| node.client(name));
    let topic = create_topic("billing", 1).await;
    let mut body = billing_session(&topic);
    body["consumer_id"] = json!(unique("billing"));
    let id = subscribe(&billing, &body).await;
    let encode = |name: &str| name.replacen('b', "%62", 1);
    let get = async |client: &ApiClient, path: &str| client.call(Method::GET, path, ()).await;

    let messages = format!("/%6Dessages/{}", encode(&topic));
    get(&billing, &messages).await.expect(200);
    let refused = get(&shop, &messages).await;
    refused.expect_problem(403, "access_denied");
    let position = format!("/api/consumers/{}/position", encode(&id));
    get(&billing, &position).await.expect(200);
    let hidden = get(&twin, &position).await;
    hidden.expect_problem(404, "consumer_not_found");
}
