//! Tests keystores, and the other ways to give a node its certificates for Kafka. None of it needs a broker.

use std::fs;
use std::path::Path;

use reqwest::Method;
use sluice_local_kafka::maven::find_java;
use sluice_tests::certificates::{PortFiles, TestCa};
use sluice_tests::{TestNode, TestNodeBuilder};
use tokio::process::Command;

use super::kafka_renewal::{DEADLINE, now_seconds, wait_for_alert, wait_for_expiry};

const NO_KAFKA: &str = "127.0.0.1:1";
const PASSWORD: &str = "changeit";

async fn keytool(folder: &Path, arguments: &str) {
    let keytool = Path::new(&find_java().unwrap().program).with_file_name("keytool");
    let mut command = Command::new(keytool);
    command.args(arguments.split(' ')).current_dir(folder);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn with_keystore(keystore: &Path, password: &str) -> String {
    format!(
        "[kafka.properties]\nsecurity.protocol = 'ssl'\n\
         ssl.keystore.location = {keystore:?}\nssl.keystore.password = '{password}'"
    )
}

fn node(config: &str) -> TestNodeBuilder {
    TestNode::builder().bootstrap(NO_KAFKA).config(config)
}

/// Returns what `sluice config check` prints. It and `sluice serve` must both refuse the configuration.
async fn refusal(folder: &Path, config: &str) -> String {
    let (status, log) = node(config).run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{log}");
    let file = folder.join("sluice.toml");
    fs::write(&file, config).unwrap();
    let check = TestNode::builder().bootstrap(NO_KAFKA).subcommand("config");
    let (status, printed) = check.arg("check").arg(file).run(DEADLINE).await.unwrap();
    assert_eq!(status.code(), Some(64), "{printed}");
    printed
}

#[tokio::test]
async fn a_jks_keystore_is_converted_as_the_error_says_and_its_expiry_raises_the_alert() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let jks = folder.join("node.jks");
    let store = format!("-keystore node.jks -storetype JKS -storepass {PASSWORD}");
    let key = format!("-genkeypair -keyalg EC -dname CN=node -keypass {PASSWORD} -validity 2");
    keytool(folder, &format!("{key} {store}")).await;
    // A certificate that the keystore only trusts does not count.
    let unrelated = TestCa::new().issue_until(1).certificate;
    fs::write(folder.join("old.crt"), unrelated).unwrap();
    let import = "-importcert -noprompt -alias old -file old.crt";
    keytool(folder, &format!("{import} {store}")).await;

    let printed = refusal(folder, &with_keystore(&jks, PASSWORD)).await;
    let cause = format!("ssl.keystore.location: {} is not a PKCS#12", jks.display());
    assert!(printed.contains(&cause), "{printed}");
    let (_, arguments) = printed.split_once("`keytool ").unwrap();
    let (arguments, _) = arguments.split_once('`').unwrap();
    let passwords = format!("-srcstorepass {PASSWORD} -deststorepass {PASSWORD}");
    keytool(folder, &format!("{arguments} {passwords}")).await;

    let converted = folder.join("keystore.p12");
    let printed = refusal(folder, &with_keystore(&converted, "mistyped")).await;
    assert!(printed.contains("cannot be decrypted"), "{printed}");

    let node = node(&with_keystore(&converted, PASSWORD)).start().await;
    wait_for_alert(&node.admin(), "kafka_certificate_expires", true).await;
    let response = node.admin().call(Method::GET, "/metrics", ()).await;
    let metrics = response.expect(200).text;
    let name = "sluice_kafka_certificate_expiry_timestamp_seconds{owner=\"node\"} ";
    let expiry = metrics.lines().find_map(|line| line.strip_prefix(name));
    let expiry: u64 = expiry.unwrap().parse().unwrap();
    assert!(expiry > now_seconds() + 86_400, "{expiry}");
}

#[tokio::test]
async fn the_expiry_is_known_for_a_certificate_in_a_property_and_for_that_of_producers() {
    let ca = TestCa::new();
    let own = ca.issue_until(3_000_000_000);
    let in_properties = format!(
        "[kafka.properties]\nsecurity.protocol = 'ssl'\nssl.ca.pem = {:?}\n\
         ssl.certificate.pem = {:?}\nssl.key.pem = {:?}",
        ca.issue_until(3_100_000_000).certificate,
        own.certificate,
        own.key,
    );
    let first = node(&in_properties).start().await;
    wait_for_expiry(&first.admin(), "node", 3_000_000_000).await;
    wait_for_expiry(&first.admin(), "ca", 3_100_000_000).await;

    let files = PortFiles::create(&ca);
    files.replace(&own);
    let of_producers = format!(
        "[kafka.properties]\nsecurity.protocol = 'ssl'\n\
         [kafka.producer]\nssl.certificate.location = {:?}\nssl.key.location = {:?}",
        files.path("tls.crt"),
        files.path("tls.key"),
    );
    let second = node(&of_producers).start().await;
    wait_for_expiry(&second.admin(), "node", 3_000_000_000).await;
}
