//! Manages the users of the SASL listener and their passwords.

use std::num::NonZeroU32;

use bytes::Bytes;
use kacrab_protocol::generated::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequestData, ScramCredentialUpsertion,
};
use ring::pbkdf2;

use super::acl::{AclOperation, Resource};
use super::kafka::TestKafka;
use super::raw_request::{send_raw, text};
use super::settings::{JAAS_CONFIG, USERS, jaas_config};
use crate::{Error, unique};

/// The number of `SCRAM-SHA-512` in Kafka's protocol.
const SCRAM_SHA_512: i8 = 2;
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).unwrap();
const SALT: &[u8] = b"salt of the tests";

impl TestKafka {
    /// Changes the password of a Kafka user. This takes effect at the next
    /// [`restart`](Self::restart).
    ///
    /// # Errors
    /// If the settings of a broker cannot be written.
    pub fn set_password(&self, user: &str, password: &str) -> Result<(), Error> {
        let users = USERS.map(|(name, usual)| (name, if name == user { password } else { usual }));
        let login = jaas_config(&users);
        let mut brokers = self.brokers().iter();
        brokers.try_for_each(|broker| broker.set_property(JAAS_CONFIG, &login))
    }

    /// Creates a Kafka user for the SASL mechanism `SCRAM-SHA-512`, or changes its password. Waits until
    /// all brokers know this.
    ///
    /// # Errors
    /// If Kafka refuses.
    pub async fn add_scram_user(&self, user: &str, password: &str) -> Result<(), Error> {
        let mut salted = [0; 64];
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA512;
        pbkdf2::derive(
            algorithm,
            ITERATIONS,
            SALT,
            password.as_bytes(),
            &mut salted,
        );
        let credential = ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(SCRAM_SHA_512)
            .with_iterations(ITERATIONS.get().cast_signed())
            .with_salt(Bytes::from_static(SALT))
            .with_salted_password(Bytes::copy_from_slice(&salted));
        let request = AlterUserScramCredentialsRequestData::default();
        let request = request.with_upsertions(vec![credential]);
        send_raw(self.first_address(), "add a SCRAM user", &request).await?;
        // Brokers apply changes in order, and only one of an ACL can be observed.
        let marker = unique("after-password");
        self.allow(user, &[AclOperation::Describe], Resource::Group(&marker))
            .await
    }
}
