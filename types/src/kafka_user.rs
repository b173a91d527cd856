//! Defines the names of Kafka users.

use crate::id::text_id;

text_id! {
    /// Names a Kafka user in the access file: 1 to 64 characters of `A-Z a-z 0-9 . _ -`.
    ///
    /// It is not the name with which Sluice logs in to Kafka. That one may have any characters.
    pub struct KafkaUserName(max 64, check_url_safe);
}
