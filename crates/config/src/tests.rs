//! Tests how the configuration is read from the file, the environment and the flags.

use std::time::Duration;

use sluice_formats::SchemaRegistryCredentials;

use super::*;

mod chart_schema;
mod docs_page;

fn env(pairs: &[(&str, &str)]) -> Env {
    pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect()
}

fn parse(text: &str, vars: &[(&str, &str)]) -> Result<Config, ConfigErrors> {
    Config::parse(text, &env(vars), &Flags::default())
}

#[track_caller]
fn parse_errors(text: &str, vars: &[(&str, &str)]) -> String {
    parse(text, vars).expect_err("was accepted").to_string()
}

const KAFKA: (&str, &str) = ("KAFKA_BOOTSTRAP_SERVERS", "kafka-0:9092,kafka-1:9092");

#[test]
fn bootstrap_servers_alone_are_a_valid_configuration() {
    let config = parse("", &[KAFKA]).unwrap();
    assert_eq!(config.kafka.bootstrap_list(), "kafka-0:9092,kafka-1:9092");
    assert_eq!(config.http.bind, ["127.0.0.1:8080".parse().unwrap()]);
    assert_eq!(config.admin.bind, "127.0.0.1:9091".parse().unwrap());
    assert_eq!(config.limits.sessions_per_node.get(), 2_000);
    assert_eq!(config.drain.timeout, Duration::from_secs(25));
}

#[test]
fn other_machines_reach_the_client_port_only_after_a_choice() {
    for addresses in ["0.0.0.0:8080", "[::]:8080", "127.0.0.1:1, 192.0.2.1:8080"] {
        let bind = ("SLUICE_HTTP__BIND", addresses);
        let refused = format!("{:?}", parse("", &[KAFKA, bind]).unwrap_err());
        for wanted in [
            "http.bind",
            "access.kafka_logins = true",
            "access.file",
            "access.open = true",
        ] {
            assert!(refused.contains(wanted), "{wanted} is missing: {refused}");
        }
    }
    for choice in ["[access]\nopen = true", "[access]\nfile = 'access.toml'"] {
        let config = parse(choice, &[KAFKA]).unwrap();
        assert_eq!(config.http.bind, ["0.0.0.0:8080".parse().unwrap()]);
    }
}

#[test]
fn kafka_logins_need_sasl_and_a_secret_that_can_encrypt() {
    let logins = ("SLUICE_ACCESS__KAFKA_LOGINS", "true");
    let sasl = "[kafka.properties]\n'security.protocol' = 'SASL_SSL'\n'sasl.mechanisms' = 'PLAIN'\n\
                'sasl.username' = 'sluice'\n'sasl.password' = 'secret'\n";
    let config = parse(sasl, &[KAFKA, logins]).unwrap();
    assert_eq!(config.http.bind, ["0.0.0.0:8080".parse().unwrap()]);
    let cluster = format!("{sasl}[cluster]\nbind = '127.0.0.1:7070'\n");
    for (file, wanted) in [
        (String::new(), "with SASL"),
        (format!("{sasl}[access]\nopen = true"), "access.open"),
        (format!("{cluster}secret = 'short'"), "at least 16 bytes"),
        (cluster, "at least 16 bytes"),
    ] {
        let refused = format!("{:?}", parse(&file, &[KAFKA, logins]).unwrap_err());
        assert!(refused.contains(wanted), "{wanted} is missing: {refused}");
    }
}

#[test]
fn the_environment_wins_over_the_file_and_a_flag_over_both() {
    let file = "[http]\nbind = ['127.0.0.1:1']\n[admin]\nbind = '127.0.0.1:2'\n\
                [drain]\ntimeout = '3s'\n[kafka]\nbootstrap_servers = 'file:1'";
    let vars = [
        ("SLUICE_HTTP__BIND", "127.0.0.1:3, [::1]:4"),
        ("SLUICE_ADMIN__BIND", "127.0.0.1:5"),
        ("SLUICE_KAFKA__BOOTSTRAP_SERVERS", "env:1"),
        KAFKA,
    ];
    let flags = Flags {
        admin_bind: Some("127.0.0.1:6".to_owned()),
        ..Flags::default()
    };
    let config = Config::parse(file, &env(&vars), &flags).unwrap();
    assert_eq!(config.http.bind.len(), 2);
    assert_eq!(config.admin.bind.port(), 6);
    assert_eq!(config.kafka.bootstrap_list(), "env:1");
    assert_eq!(config.drain.timeout, Duration::from_secs(3));
}

#[test]
fn a_poll_waits_as_long_as_on_the_replaced_server_unless_its_timeout_is_set() {
    let poll_timeout = |file: &str| {
        let config = parse(file, &[KAFKA]).unwrap();
        config.rest_proxy.effective_poll_timeout()
    };
    for (server, millis) in [("confluent", 1_000), ("strimzi", 100), ("karapace", 11_000)] {
        let file = format!("[rest_proxy]\nreplaces = '{server}'\n");
        assert_eq!(poll_timeout(&file).as_millis(), millis, "{server}");
        let file = file + "poll_timeout = '0s'";
        assert_eq!(poll_timeout(&file), Duration::ZERO, "{server}");
    }
}

#[test]
fn budgets_must_fit_into_the_memory() {
    let file = "[limits]\nmemory_bytes = '1GiB'\nqueue_bytes = '512MiB'";
    let errors = parse_errors(file, &[]);
    let expected = "limits.memory_bytes: is 1024 MiB, of which the other limits take 1248 MiB";
    assert!(errors.contains(expected), "{errors}");
}

#[test]
fn all_errors_are_reported_together_with_key_value_and_remedy() {
    let file = "[http]\nbind = 'nowhere'\nport = 1\n[limits]\nbody_bytes = 'much'\n\
                [shoes]\nsize = 43\n[drain]\ntimeout = 25\n";
    let errors = parse_errors(file, &[("SLUICE_LIMITS__SESSIONS_PER_NODE", "0")]);
    for part in [
        "http.bind = \"nowhere\": must be one or more addresses",
        "http.port: is not a key; [http] has bind, allowed_hosts, console, keep_alive, header_timeout",
        "limits.body_bytes = \"much\": must be a size",
        "SLUICE_LIMITS__SESSIONS_PER_NODE = \"0\": must be a number from 1",
        "shoes is not a section",
        "drain.timeout = 25: must be a duration",
        "kafka.bootstrap_servers: is missing",
    ] {
        assert!(errors.contains(part), "{part:?} is not in:\n{errors}");
    }
    assert_eq!(errors.lines().count(), 7, "{errors}");
}

#[test]
fn a_section_can_be_part_of_another() {
    let origins = |file, vars: &[_]| parse(file, vars).unwrap().cors.allowed_origins;
    let file = "[http]\nkeep_alive = '1min'\n[http.cors]\nallowed_origins = ['https://a.example']";
    assert_eq!(origins(file, &[KAFKA]), ["https://a.example"]);
    let variable = ("SLUICE_HTTP__CORS__ALLOWED_ORIGINS", "http://b.example:1");
    assert_eq!(origins(file, &[KAFKA, variable]), ["http://b.example:1"]);
    let errors = parse_errors("", &[KAFKA, ("SLUICE_HTTP_CORS_ALLOWED_ORIGINS", "x")]);
    assert!(
        errors.ends_with("SLUICE_HTTP__CORS__ALLOWED_ORIGINS"),
        "{errors}"
    );
}

#[test]
fn an_address_to_listen_on_is_named_once() {
    let twice = [KAFKA, ("SLUICE_HTTP__BIND", "127.0.0.1:1,127.0.0.1:1")];
    let errors = parse_errors("", &twice);
    assert!(errors.contains("each once"), "{errors}");
    let free = [KAFKA, ("SLUICE_HTTP__BIND", "127.0.0.1:0,127.0.0.1:0")];
    assert_eq!(parse("", &free).unwrap().http.bind.len(), 2);
}

#[test]
fn a_misspelt_variable_is_a_mistake_but_other_variables_are_not_ours() {
    let errors = parse_errors("", &[KAFKA, ("SLUICE_HTTP__BNID", "x")]);
    assert!(
        errors.starts_with("SLUICE_HTTP__BNID: is not a key"),
        "{errors}"
    );
    let errors = parse_errors("", &[KAFKA, ("SLUICE_SCHEMA_REGISTRY_URL", "x")]);
    let expected = "SLUICE_SCHEMA_REGISTRY_URL: is not read: the variable is \
                    SLUICE_SCHEMA_REGISTRY__URL";
    assert!(errors.starts_with(expected), "{errors}");
    let vars = [
        KAFKA,
        ("SLUICE_LOG", "debug"),
        ("SLUICE_SERVICE_HOST", "10.0.0.1"),
    ];
    assert!(parse("", &vars).is_ok());
}

#[test]
fn properties_are_passed_on_under_their_own_names() {
    let file = "[kafka.properties]\n'security.protocol' = 'ssl'\nssl.ca.location = '/ca'\n\
                [kafka.consumer]\n\"fetch.wait.max.ms\" = 250\n";
    let vars = [
        KAFKA,
        ("SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD", "hunter2"),
    ];
    let config = parse(file, &vars).unwrap();
    let all = &config.kafka.properties.0;
    assert_eq!(all["security.protocol"], "ssl");
    assert_eq!(all["ssl.ca.location"], "/ca");
    assert_eq!(all["sasl.password"], "hunter2");
    assert_eq!(config.kafka.consumer.0["fetch.wait.max.ms"], "250");
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[test]
fn properties_that_sluice_owns_are_refused_with_the_reason() {
    let file = "[kafka.properties]\n\"group.id\" = 'g'\n[kafka.consumer]\n\
                \"enable.auto.offset.store\" = true\n[kafka.producer]\nacks = 1\n";
    let errors = parse_errors(file, &[KAFKA]);
    assert!(errors.contains("kafka.properties.group.id: may not be set"));
    assert!(errors.contains("kafka.consumer.enable.auto.offset.store: may not be set"));
    assert!(errors.contains("kafka.producer.acks: may not be set"));
    assert_eq!(errors.lines().count(), 3, "{errors}");
}

#[test]
fn properties_of_java_are_refused_with_the_remedy() {
    let file = "[kafka.properties]\nsasl.jaas.config = 'org.apache … password=\"hunter2\";'\n\
                ssl.truststore.location = '/truststore.jks'\n";
    let errors = parse_errors(file, &[KAFKA]);
    for part in [
        "kafka.properties.sasl.jaas.config: belongs to Java clients: set sasl.username",
        "kafka.properties.ssl.truststore.location: belongs to Java clients: set ssl.ca.location",
    ] {
        assert!(errors.contains(part), "{errors}");
    }
    assert!(!errors.contains("hunter2"), "{errors}");
}

#[test]
fn what_is_missing_for_tokens_is_reported_at_the_start() {
    let file = "[kafka.properties]\nsecurity.protocol = 'SASL_SSL'\n\
                sasl.mechanisms = 'OAUTHBEARER'\n\
                sasl.oauthbearer.token.endpoint.url = 'https://id.example.com/token'\n\
                sasl.oauthbearer.client.id = 'sluice'\n";
    let errors = parse_errors(file, &[KAFKA]);
    let expected = "kafka.properties.sasl.oauthbearer.client.secret: is missing";
    assert!(errors.starts_with(expected), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");

    let name = "SLUICE_KAFKA__PROPERTIES__SASL_OAUTHBEARER_CLIENT_SECRET";
    assert!(parse(file, &[KAFKA, (name, "hunter2")]).is_ok());
    let errors = parse_errors(file, &[KAFKA, (name, "hunter2\n")]);
    assert!(errors.contains("ends with a line break"), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
}

#[test]
fn a_secret_with_a_trailing_line_break_is_refused_with_the_remedy() {
    let kafka = ("SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD", "hunter2\n");
    let url = ("SLUICE_SCHEMA_REGISTRY__URL", "http://registry:8081");
    let token = ("SLUICE_SCHEMA_REGISTRY__TOKEN", "hunter2\r\n");
    let errors = parse_errors("", &[KAFKA, kafka, url, token]);
    for key in ["kafka.properties.sasl.password", "schema_registry.token"] {
        let expected = format!("{key}: ends with a line break");
        assert!(errors.contains(&expected), "{errors}");
    }
    assert!(!errors.contains("hunter2"), "{errors}");
}

#[test]
fn a_secret_is_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    std::fs::write(&path, "s3cret\n").unwrap();
    let path = path.to_str().unwrap();
    let config = parse("", &[KAFKA, ("SLUICE_CLUSTER__SECRET_FILE", path)]).unwrap();
    assert_eq!(config.cluster.secret[0].reveal(), "s3cret");
    assert!(!format!("{config:?}").contains("s3cret"));
    let errors = parse_errors("", &[KAFKA, ("SLUICE_CLUSTER__SECRET", "s3cret,b,c")]);
    assert!(!errors.contains("s3cret"), "{errors}");
    let both = [
        KAFKA,
        ("SLUICE_CLUSTER__SECRET", "a"),
        ("SLUICE_CLUSTER__SECRET_FILE", path),
    ];
    assert!(parse_errors("", &both).contains("must not be set together with"));
}

#[test]
fn keys_required_with_peers_are_reported_only_if_missing() {
    let peers = ("SLUICE_CLUSTER__PEERS", "a:8081,b:8081");
    let errors = parse_errors("", &[KAFKA, peers]);
    for key in ["bind", "data_dir", "secret"] {
        assert!(
            errors.contains(&format!("cluster.{key}: is missing")),
            "{errors}"
        );
    }
    let wrong = [
        KAFKA,
        peers,
        ("SLUICE_CLUSTER__BIND", "nowhere"),
        ("SLUICE_CLUSTER__DATA_DIR", "/data"),
        ("SLUICE_CLUSTER__SECRET_FILE", "/no/such/file"),
    ];
    let errors = parse_errors("", &wrong);
    for wrong in ["SLUICE_CLUSTER__BIND", "cluster.secret_file"] {
        assert!(errors.contains(wrong), "{errors}");
    }
    assert!(!errors.contains("is missing"), "{errors}");
}

#[test]
fn a_node_that_others_can_reach_needs_a_secret_even_alone() {
    for (bind, is_exposed) in [
        ("0.0.0.0:7070", true),
        ("[::]:7070", true),
        ("10.0.0.1:7070", true),
        ("127.0.0.1:7070", false),
        ("[::1]:7070", false),
        ("[::ffff:127.0.0.1]:7070", false),
    ] {
        let bind = ("SLUICE_CLUSTER__BIND", bind);
        match parse("", &[KAFKA, bind]) {
            Ok(_) => assert!(!is_exposed, "{bind:?}"),
            Err(error) => {
                assert!(is_exposed, "{bind:?}: {error}");
                let errors = error.to_string();
                assert!(errors.contains("cluster.secret: is missing"), "{errors}");
            }
        }
        assert!(parse("", &[KAFKA, bind, ("SLUICE_CLUSTER__SECRET", "s")]).is_ok());
    }
}

#[test]
fn a_schema_registry_has_urls_and_one_kind_of_credentials() {
    let set = |key: &'static str, value: &'static str| (key, value);
    let url = set(
        "SLUICE_SCHEMA_REGISTRY__URL",
        "https://a:8081, http://b/apis/ccompat/v7",
    );
    let user = set("SLUICE_SCHEMA_REGISTRY__USERNAME", "reader");
    let password = set("SLUICE_SCHEMA_REGISTRY__PASSWORD", "s3cret");
    let token = set("SLUICE_SCHEMA_REGISTRY__TOKEN", "t0ken");
    let config = parse("", &[KAFKA, url, user, password]).unwrap();
    let registry = config.schema_registry.as_ref().unwrap();
    assert_eq!(
        registry.urls,
        ["https://a:8081/", "http://b/apis/ccompat/v7"]
    );
    assert!(matches!(
        &registry.credentials,
        Some(SchemaRegistryCredentials::Basic { .. })
    ));
    assert!(!format!("{config:?}").contains("s3cret"));
    let config = parse("", &[KAFKA, url, token]).unwrap();
    assert!(!format!("{config:?}").contains("t0ken"));
    for (vars, key) in [
        (&[KAFKA, user, password][..], "schema_registry.url"),
        (&[KAFKA, url, user], "schema_registry.password"),
        (&[KAFKA, url, password], "schema_registry.username"),
        (
            &[KAFKA, url, user, password, token],
            "schema_registry.token",
        ),
    ] {
        let errors = parse_errors("", vars);
        assert!(errors.starts_with(&format!("{key}: ")), "{errors}");
        assert!(
            !errors.contains("s3cret") && !errors.contains("t0ken"),
            "{errors}"
        );
    }
}

#[test]
fn topics_require_their_schema_by_name_or_prefix_but_not_dead_letters() {
    let url = ("SLUICE_SCHEMA_REGISTRY__URL", "http://registry");
    let required = |topics| ("SLUICE_SCHEMA_REGISTRY__REQUIRED_FOR_VALUES", topics);
    let config = parse("", &[KAFKA, url, required("orders, shop.*")]).unwrap();
    let topics = &config.schema_registry.as_ref().unwrap().required_for_values;
    let names = ["orders", "orders-2", "shop.carts", "shop.jobs.dead-letters"];
    let is_required = names.map(|name| topics.contains(&name.parse().unwrap()));
    assert_eq!(is_required, [true, false, true, false]);
    for wrong in ["a b", "*.orders", "jobs.dead-letters"] {
        let errors = parse_errors("", &[KAFKA, url, required(wrong)]);
        assert!(errors.contains("names of topics"), "{wrong}: {errors}");
    }
    let errors = parse_errors("", &[KAFKA, required("orders")]);
    assert!(errors.starts_with("schema_registry.url: "), "{errors}");
}

#[test]
fn addresses_and_files_of_a_schema_registry_are_checked() {
    for wrong in [
        "registry:8081",
        "ftp://registry",
        "http://",
        "http://user:password@registry",
        "http://registry/?a=b",
        "http://registry/#a",
    ] {
        let errors = parse_errors(&format!("[schema_registry]\nurl = '{wrong}'"), &[KAFKA]);
        assert!(
            errors.starts_with("schema_registry.url: "),
            "{wrong}: {errors}"
        );
        assert!(!errors.contains("user:password"), "{errors}");
    }
    let dir = tempfile::tempdir().unwrap();
    let no_pem = dir.path().join("ca.pem");
    std::fs::write(&no_pem, "no certificate").unwrap();
    for file in [&no_pem, &dir.path().join("none")] {
        let file = file.display();
        let errors = parse_errors(&format!("[schema_registry]\nca_file = '{file}'"), &[KAFKA]);
        assert!(errors.starts_with("schema_registry.ca_file"), "{errors}");
    }
}

#[test]
fn checks_across_keys_name_both_values() {
    let errors = parse_errors("[cluster]\nlease = '6s'\n", &[KAFKA]);
    assert!(errors.contains("5s") && errors.contains("6s"), "{errors}");
}

#[test]
fn a_toml_error_reports_the_position_but_not_the_content() {
    let errors = parse_errors("[kafka]\npassword = hunter2 2\n", &[KAFKA]);
    assert!(errors.contains("line 2"), "{errors}");
    assert!(!errors.contains("hunter2"), "{errors}");
}

#[test]
fn properties_with_which_no_kafka_client_can_be_created_are_refused() {
    for (text, key, cause) in [
        (
            "consumer]\nreceive.message.max.bytes = 1000",
            "consumer",
            "fetch.max.bytes",
        ),
        (
            "properties]\nretries = 0",
            "properties.retries",
            "idempotent",
        ),
        (
            "producer]\nmax.in.flight.requests.per.connection = 10",
            "producer.max.in.flight.requests.per.connection",
            "idempotent",
        ),
        (
            "properties]\nlinger.ms = 30000",
            "properties.linger.ms",
            "delivery.timeout.ms",
        ),
        (
            "consumer]\nfetch.max.bytes = 2000000\nmessage.max.bytes = 3000000",
            "consumer.fetch.max.bytes",
            "message.max.bytes",
        ),
        (
            "properties]\nssl.keystore.location = '/node.p12'",
            "properties.ssl.keystore.location",
            "ssl.keystore.password",
        ),
    ] {
        let refused = parse_errors(&format!("[kafka.{text}"), &[KAFKA]);
        assert!(
            refused.contains(&format!("kafka.{key}")),
            "{key} must be named: {refused}"
        );
        assert!(refused.contains(cause), "{cause} must be named: {refused}");
    }
    for text in [
        "message.max.bytes = 3000000",
        "message.max.bytes = 200000000",
        "reconnect.backoff.ms = 5000",
        "queue.buffering.max.ms = 30000\nmessage.timeout.ms = 60000",
    ] {
        parse(&format!("[kafka.properties]\n{text}"), &[KAFKA]).unwrap();
    }
}

#[test]
fn an_error_does_not_show_the_password_of_a_url() {
    let url = (
        "SLUICE_PUSH__ALLOWED_URLS",
        "https://al:hunter2@hooks.example.com/",
    );
    let errors = parse_errors("", &[KAFKA, url]);
    assert!(errors.contains("https://…@hooks.example.com/"), "{errors}");
}
