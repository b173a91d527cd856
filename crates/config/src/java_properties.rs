//! Lists properties of Java's Kafka clients that librdkafka does not know.

/// Properties of Java's Kafka clients, each with advice on what to do instead. The advice follows
/// the text "belongs to Java clients: ".
const REMEDIES: &[(&str, &str)] = &[
    (
        "sasl.jaas.config",
        "set sasl.username and sasl.password instead. For OAUTHBEARER, set \
         sasl.oauthbearer.token.endpoint.url, sasl.oauthbearer.client.id and \
         sasl.oauthbearer.client.secret",
    ),
    (
        "ssl.truststore.location",
        "set ssl.ca.location to a PEM file instead. `keytool -list -rfc -keystore FILE` prints the \
         certificates of a truststore in this format",
    ),
    (
        "ssl.truststore.password",
        "leave it out, because the PEM file in ssl.ca.location has no password",
    ),
    (
        "ssl.truststore.type",
        "leave it out, because ssl.ca.location is always a PEM file",
    ),
    ("ssl.truststore.certificates", "set ssl.ca.pem instead"),
    (
        "ssl.keystore.type",
        "leave it out. ssl.keystore.location must be a PKCS#12 file; for PEM files, set \
         ssl.certificate.location and ssl.key.location instead",
    ),
    (
        "ssl.keystore.certificate.chain",
        "set ssl.certificate.pem instead",
    ),
    ("ssl.keystore.key", "set ssl.key.pem instead"),
    ("ssl.protocol", "leave it out"),
    ("ssl.enabled.protocols", "leave it out"),
    ("ssl.provider", "leave it out"),
    ("ssl.engine.factory.class", "leave it out"),
    ("ssl.keymanager.algorithm", "leave it out"),
    ("ssl.trustmanager.algorithm", "leave it out"),
    ("ssl.secure.random.implementation", "leave it out"),
    ("security.providers", "leave it out"),
    ("sasl.login.class", "leave it out"),
    (
        "sasl.login.callback.handler.class",
        "leave it out: Sluice gets the tokens for OAUTHBEARER itself",
    ),
    (
        "sasl.client.callback.handler.class",
        "leave it out. For Amazon MSK with IAM, set sasl.oauthbearer.method to aws_msk_iam",
    ),
    ("fetch.max.wait.ms", "set fetch.wait.max.ms instead"),
    ("max.request.size", "set limits.record_bytes instead"),
    ("buffer.memory", "set limits.produce_buffer_bytes instead"),
    (
        "receive.buffer.bytes",
        "set socket.receive.buffer.bytes instead",
    ),
    ("send.buffer.bytes", "set socket.send.buffer.bytes instead"),
    (
        "socket.connection.setup.timeout.max.ms",
        "set socket.connection.setup.timeout.ms instead",
    ),
    ("compression.gzip.level", "set compression.level instead"),
    ("compression.lz4.level", "set compression.level instead"),
    ("compression.zstd.level", "set compression.level instead"),
    (
        "partitioner.class",
        "leave it out: a key gets the same partition as from Java's own partitioner",
    ),
    ("interceptor.classes", "leave it out"),
    (
        "metric.reporters",
        "leave it out: the admin port has the metrics",
    ),
    ("schema.registry.url", "set schema_registry.url instead"),
    (
        "basic.auth.user.info",
        "set schema_registry.username and schema_registry.password instead",
    ),
    ("basic.auth.credentials.source", "leave it out"),
    ("max.block.ms", "leave it out"),
    ("default.api.timeout.ms", "leave it out"),
    (
        "key.deserializer",
        "leave it out: a session has a key_format",
    ),
    (
        "value.deserializer",
        "leave it out: a session has a value_format",
    ),
    ("key.serializer", "leave it out: a request has a key_format"),
    (
        "value.serializer",
        "leave it out: a request has a value_format",
    ),
];

/// Returns advice on what to use instead of this property of Java's Kafka clients. `None` if it is
/// not one of Java's.
pub(crate) fn remedy(property: &str) -> Option<&'static str> {
    let found = REMEDIES.iter().find(|(name, _)| *name == property);
    found.map(|(_, remedy)| *remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn librdkafka_knows_what_is_recommended_but_not_what_is_replaced() {
        let unknown = sluice_kafka::check_property("no.such.property", "");
        for (name, remedy) in REMEDIES {
            assert!(sluice_kafka::check_property(name, "1").is_err(), "{name}");
            let words = remedy.split([' ', ':', ',']);
            let words = words.map(|word| word.trim_end_matches('.'));
            for word in words.filter(|word| word.starts_with("ssl.") || word.starts_with("sasl.")) {
                assert_ne!(sluice_kafka::check_property(word, ""), unknown, "{word}");
            }
        }
    }
}
