//! Sets the Kafka quotas of clients.

use kacrab_protocol::generated::alter_client_quotas_request::{
    AlterClientQuotasRequestData, EntityData, EntryData, OpData,
};

use super::kafka::TestKafka;
use super::raw_request::{send_raw, text};
use crate::Error;

impl TestKafka {
    /// Sets a quota for all clients with this `client.id` together. `quota` is Kafka's name, for
    /// example `producer_byte_rate`, which is a number of bytes per second. Each broker applies it
    /// a moment later.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn set_quota(&self, client_id: &str, quota: &str, value: u32) -> Result<(), Error> {
        let clients = EntityData::default()
            .with_entity_type(text("client-id"))
            .with_entity_name(Some(text(client_id)));
        let change = OpData::default()
            .with_key(text(quota))
            .with_value(f64::from(value));
        let entry = EntryData::default()
            .with_entity(vec![clients])
            .with_ops(vec![change]);
        let request = AlterClientQuotasRequestData::default().with_entries(vec![entry]);
        let what = format!("set {quota} for {client_id}");
        send_raw(self.first_address(), &what, &request).await?;
        Ok(())
    }
}
