//! Tests how a node's access file is read, and which mistakes are reported.

use sluice_types::{Principal, Right, Timestamp};

use crate::{ApiKey, CertificateNames, KeyHash, Mode, RemoteEnd, RequiredRights, Rules};

fn mistakes(text: &str) -> String {
    Rules::parse(text).unwrap_err().to_string()
}

#[test]
fn a_key_gives_the_rights_of_its_roles() {
    let key = ApiKey::generate().unwrap();
    let text = format!(
        r#"
        [principal.billing]
        keys = ["{}"]
        roles = ["billing"]

        [role.billing]
        read = ["orders", "payments.*"]
        groups = ["billing-*"]
        write = ["billing.*"]
        deny = ["payments.cards"]
        sessions = 20
        requests = "200/s"
        produce = "20MiB/s"
        "#,
        KeyHash::of(key.reveal())
    );
    let rules = Rules::parse(&text).unwrap();
    let now = Timestamp::from_millis(0);
    let identity = rules.identify_key(key.reveal(), now).unwrap();
    assert_eq!(identity.principal().name.as_str(), "billing");
    let rights = identity.rights();
    assert_eq!(rights.max_sessions(), Some(20));
    let cards = "payments.cards".parse().unwrap();
    let required = RequiredRights {
        read: vec![&cards],
        ..RequiredRights::default()
    };
    assert_eq!(rights.missing(&required), [Right::Read(cards.clone())]);
    assert_eq!(rules.identify_key("other", now), None);
    assert_eq!(rules.anonymous(), None);
    assert_eq!(rules.mode(), Mode::Enforce);
}

#[test]
fn a_key_is_valid_until_the_end_of_its_last_day() {
    let key = ApiKey::generate().unwrap();
    let hash = KeyHash::of(key.reveal());
    let text = format!("[principal.a]\nkeys = [\"{hash} until 1970-01-02\"]");
    let rules = Rules::parse(&text).unwrap();
    let end = 2 * 24 * 60 * 60 * 1000;
    let is_valid = |now| {
        let found = rules.identify_key(key.reveal(), Timestamp::from_millis(now));
        found.is_some()
    };
    assert!(is_valid(end - 1));
    assert!(!is_valid(end));
}

#[test]
fn all_mistakes_are_reported_together() {
    let reported = mistakes(
        r#"
        mode = "off"
        extra = 1
        [role.billing]
        read = ["a*b"]
        groups = "billing"
        sessions = 0
        requests = "many"
        [role."a b"]
        [principal.billing]
        roles = ["bililng"]
        keys = ["secret"]
        key = "x"
        "#,
    );
    for key in [
        "mode:",
        "extra:",
        "role.billing.read:",
        "role.billing.groups:",
        "role.billing.sessions:",
        "role.billing.requests:",
        "role.a b:",
        "principal.billing.roles:",
        "principal.billing.keys:",
        "principal.billing.key:",
    ] {
        assert!(
            reported.lines().any(|line| line.starts_with(key)),
            "{key}\n{reported}"
        );
    }
}

#[test]
fn one_role_is_enough_for_kafka_clients_of_its_own() {
    let rules = Rules::parse(
        "[role.own]\nown_kafka_clients = true\n\
         [role.shared]\nown_kafka_clients = false\n\
         [role.default]",
    )
    .unwrap();
    for (roles, expected) in [
        (["default", "own"], true),
        (["own", "shared"], true),
        (["shared", "default"], false),
    ] {
        let identity = rules.identify(Principal {
            name: "corp/billing".parse().unwrap(),
            roles: roles.map(str::to_owned).into(),
            claims: Default::default(),
        });
        assert_eq!(identity.rights().has_own_kafka_clients(), expected);
    }
    let reported = mistakes("[role.billing]\nown_kafka_clients = 1");
    let expected = "role.billing.own_kafka_clients: must be true or false, not 1";
    assert_eq!(reported, expected);
}

#[test]
fn an_api_key_in_the_place_of_its_hash_is_not_shown() {
    let new = ApiKey::generate().unwrap();
    let key = new.reveal();
    for keys in [
        format!("['{key}']"),
        format!("'{key}'"),
        format!("[['{key}']]"),
        format!("[{key}]"),
        format!("['{key}"),
    ] {
        let reported = mistakes(&format!("[principal.a]\nkeys = {keys}"));
        assert!(!reported.contains(key), "{reported}");
        let is_placed = |place: &str| reported.starts_with(place);
        assert!(
            is_placed("principal.a.keys: ") || is_placed("line 2: "),
            "{reported}"
        );
    }
}

#[test]
fn an_api_key_anywhere_in_the_file_is_reported_and_not_shown() {
    let new = ApiKey::generate().unwrap();
    let key = new.reveal();
    for text in [
        "# KEY",
        "mode = 'KEY'",
        "KEY = 1",
        "[KEY]",
        "[principal.KEY]",
        "principal.a.roles = ['KEY']",
        "role.'KEY/'.read = []",
        "role.a.read = ['KEY']",
        "role.a.admin = 'KEY'",
        "role.a.requests = 'KEY'",
        "role.a.kafka = 'KEY'",
    ] {
        let reported = mistakes(&text.replace("KEY", key));
        let expected = "line 1: has an API key";
        assert!(reported.starts_with(expected), "{text}: {reported}");
        assert!(!reported.contains(key), "{text}: {reported}");
    }
    let reported = mistakes(&format!("[principal.{key}]\n[principal.{key}]"));
    let expected = "line 2: principal.sluice_… is already defined";
    assert!(reported.starts_with(expected), "{reported}");
}

#[test]
fn a_section_or_key_that_is_there_twice_is_named() {
    for (text, expected) in [
        ("[principal.a]\n[role.b]\n[principal.a]", "principal.a"),
        ("[role.b]\n\n[ role.b ]", "role.b"),
        ("[role.'a b']\n\n[role.'a b']", "role.'a b'"),
        ("[role.b]\nread = ['x']\n  read = ['y']", "read"),
    ] {
        let reported = mistakes(text);
        let expected = format!("line 3: {expected} is already defined");
        assert!(reported.starts_with(&expected), "{reported}");
    }
}

#[test]
fn an_api_key_that_is_there_twice_is_not_shown() {
    let new = ApiKey::generate().unwrap();
    let key = new.reveal();
    for keys in [
        format!("{{'{key}' = 1, '{key}' = 2}}"),
        format!("[{{'{key}' = 1, '{key}' = 2}}]"),
        format!("[\n{{'{key}' = 1, '{key}' = 2}}]"),
        format!("{{\n'{key}' = 1,\n'{key}' = 2}}"),
    ] {
        let reported = mistakes(&format!("[principal.a]\nkeys = {keys}"));
        assert!(!reported.contains(key), "{reported}");
    }
}

#[test]
fn a_key_belongs_to_one_principal() {
    let hash = KeyHash::of("key");
    let reported = mistakes(&format!(
        "[principal.a]\nkeys = [\"{hash}\"]\n[principal.b]\nkeys = [\"{hash}\"]"
    ));
    assert!(reported.starts_with("principal.b.keys:"), "{reported}");
}

#[test]
fn issuers_and_certificates_are_read() {
    let rules = Rules::parse(
        r#"
        [issuer.corp]
        url = "https://id.example.com/realms/main"
        audience = "sluice"
        name = "azp"
        roles = "realm_access.roles"

        [issuer.kubernetes]
        url = "https://kubernetes.default.svc.cluster.local"
        ca_file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
        token_file = "/var/run/secrets/kubernetes.io/serviceaccount/token"
        audience = "sluice"

        [principal."kubernetes/system:serviceaccount:shop:billing"]
        roles = ["billing"]

        [principal."spiffe://prod.example.com/billing"]
        roles = ["billing"]

        [certificate.mesh]
        name = "uri"
        under = "spiffe://prod.example.com/"

        [certificate.sidecar]
        name = "dns"
        under = "example.com"
        header = "l5d-client-id"
        from = ["localhost"]

        [role.billing]
        read = ["orders"]
        "#,
    )
    .unwrap();
    let names: Vec<_> = rules
        .issuers()
        .iter()
        .map(|issuer| issuer.name.as_str())
        .collect();
    assert_eq!(names, ["corp", "kubernetes"]);

    let orders = "orders".parse().unwrap();
    let billing = CertificateNames {
        uris: vec!["spiffe://prod.example.com/billing".to_owned()],
        dns: vec!["billing.example.com".to_owned()],
        common_names: Vec::new(),
    };
    let identity = rules.identify_certificate(&billing).unwrap();
    assert_eq!(identity.principal().name.as_str(), billing.uris[0]);
    assert!(identity.rights().can_read(&orders));
    assert_eq!(
        rules.identify_certificate(&CertificateNames::default()),
        None
    );
}

#[test]
fn the_header_of_a_sidecar_is_refused_from_anybody_else() {
    let rules = Rules::parse(
        r#"
        [certificate.sidecar]
        name = "uri"
        under = "spiffe://prod.example.com/"
        header = "x-forwarded-client-cert"
        from = ["10.0.0.1"]
        "#,
    )
    .unwrap();
    let identify = |address: &str, header: &'static str, value: &'static str| {
        let remote_end = RemoteEnd {
            address: address.parse().unwrap(),
            is_this_machine: false,
        };
        let found = rules.identify_mesh_client(
            || remote_end,
            |name| {
                let values = (name == header).then_some(value.as_bytes());
                values.into_iter().collect()
            },
        );
        found.map(|identity| identity.map(|identity| identity.principal().name.to_string()))
    };
    let header = "x-forwarded-client-cert";
    let billing = "spiffe://prod.example.com/billing";
    let value = "By=spiffe://prod.example.com/sluice;URI=spiffe://prod.example.com/billing";
    assert_eq!(
        identify("10.0.0.1", header, value),
        Ok(Some(billing.to_owned()))
    );
    assert!(identify("10.0.0.2", header, value).is_err());
    assert!(identify("10.0.0.1", header, billing).is_err());
    assert_eq!(identify("10.0.0.1", header, "URI=spiffe://a/b"), Ok(None));
    // No rule uses this header, so it has no meaning.
    assert_eq!(identify("10.0.0.2", "l5d-client-id", billing), Ok(None));
}

#[test]
fn mistakes_in_issuers_and_certificates_are_reported() {
    let reported = mistakes(
        r#"
        [issuer.a]
        url = "http://id.example.com"
        roles = ""
        [issuer.b]
        url = "https://id.example.com"
        audience = ""
        [issuer.c]
        url = "https://id.example.com"
        audience = "sluice"
        [principal."d/billing"]
        [principal.anonymous]
        keys = ["sha256:0000000000000000000000000000000000000000000000000000000000000000"]
        [certificate.a]
        name = "uri"
        under = "spiffe://prod.example.com"
        header = "x-forwarded-for"
        [certificate.b]
        name = "email"
        from = ["localhost"]
        [certificate.c]
        name = "dns"
        under = "*.example.com"
        header = "l5d-client-id"
        from = ["sidecar"]
        "#,
    );
    for key in [
        "issuer.a.url:",
        "issuer.a.audience:",
        "issuer.a.roles:",
        "issuer.b.audience:",
        "issuer.c.url:",
        "principal.d/billing:",
        "principal.anonymous.keys:",
        "certificate.a.under:",
        "certificate.a.header:",
        "certificate.a.from:",
        "certificate.b.name:",
        "certificate.b.under:",
        "certificate.b.from:",
        "certificate.c.under:",
        "certificate.c.from:",
    ] {
        let is_reported = reported.lines().any(|line| line.starts_with(key));
        assert!(is_reported, "{key}\n{reported}");
    }
}

#[test]
fn names_and_keys_that_could_match_too_much_are_mistakes() {
    let issuer = "[issuer.corp]\nurl = 'corp'\naudience = 's'\nkeys_url = 'http://id/keys'\n";
    let reported = Rules::parse(issuer).unwrap_err().to_string();
    assert!(reported.starts_with("issuer.corp.keys_url:"), "{reported}");
    let issuer = format!("{issuer}allow_http = true\n");
    assert!(Rules::parse(&issuer).is_ok());
    let with_key = format!(
        "[principal.'corp/*']\nkeys = ['{}']",
        crate::KeyHash::of("k")
    );
    for (text, key) in [
        ("[principal.'*']", "principal.*:"),
        ("[principal.'*.example.com']", "principal.*.example.com:"),
        ("[principal.'corp/*:x']", "principal.corp/*:x:"),
        ("[principal.'other/*']", "principal.other/*:"),
        (with_key.as_str(), "principal.corp/*.keys:"),
        ("[certificate.corp]\nname = 'cn'", "certificate.corp:"),
        ("roles = 'r'\nrole_map.x = 'y'", "issuer.corp.role_map.x:"),
    ] {
        let reported = Rules::parse(&format!("{issuer}{text}")).unwrap_err();
        assert!(reported.to_string().starts_with(key), "{reported}");
    }
}

#[test]
fn a_common_name_counts_if_no_other_name_does_and_as_long_as_its_rule_exists() {
    let dns = "[certificate.hosts]\nname = 'dns'\nunder = 'example.com'\n";
    let text = format!("{dns}[certificate.tills]\nname = 'cn'\n[principal.'tills/*']");
    let rules = Rules::parse(&text).unwrap();
    let principal = |dns: &[&str], common: &[&str]| {
        let names = CertificateNames {
            uris: Vec::new(),
            dns: dns.iter().map(ToString::to_string).collect(),
            common_names: common.iter().map(ToString::to_string).collect(),
        };
        Some(rules.identify_certificate(&names)?.principal().clone())
    };
    let host = principal(&["a.example.com"], &["b"]).unwrap();
    assert_eq!(host.name.as_str(), "a.example.com");
    assert_eq!(principal(&[], &["a", "b"]), None);
    let till = principal(&[], &["b.example.com"]).unwrap();
    assert_eq!(till.name.as_str(), "tills/b.example.com");

    let sender = crate::IdentifiedSender {
        principal: till,
        credential: crate::CredentialKind::Certificate,
    };
    let validity = Default::default();
    let grant = crate::Grant { sender, validity };
    let now = sluice_types::Timestamp::from_millis(0);
    assert!(rules.renew(&grant, now).is_some());
    assert!(Rules::parse(dns).unwrap().renew(&grant, now).is_none());
}

#[test]
fn a_signature_needs_a_scheme_a_file_and_one_principal() {
    let valid = "signature = 'github'\nsecret_file = '/secret'";
    for (name, lines, expected) in [
        ("a", "signature = 'github'", "principal.a: must have both"),
        (
            "a",
            "signature = 'hunter2'\nsecret_file = '/secret'",
            "principal.a.signature: must be github, stripe",
        ),
        (
            "a",
            "signature = 'slack'\nsecret_file = 'hunter2'",
            "principal.a.secret_file: must be an absolute",
        ),
        (
            "anonymous",
            valid,
            "principal.anonymous.signature: must be left",
        ),
        ("'a/*'", valid, "principal.a/*.signature: must be left"),
    ] {
        let reported = mistakes(&format!("[principal.{name}]\n{lines}"));
        assert!(reported.starts_with(expected), "{reported}");
        assert!(!reported.contains("hunter2"), "{reported}");
    }
}

#[test]
fn a_mistake_does_not_show_the_password_of_a_url() {
    let file = "[issuer.corp]\nurl = 'https://al:hunter2@id.example.com'\naudience = 'sluice'";
    let mistakes = Rules::parse(file).unwrap_err().to_string();
    assert!(mistakes.contains("https://…@id.example.com"), "{mistakes}");
}
