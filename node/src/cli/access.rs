//! `sluice key` creates API keys. `sluice access` checks the access file, and explains what it
//! allows.

use std::fmt::Write as _;
use std::io::{IsTerminal, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use sluice_access::load_rules;
use sluice_access::webhook::read_secrets;
use sluice_access_rules::{ApiKey, Explanation, KeyHash, Mode, Rules, section_header};
use sluice_api::check_ingest_query;
use sluice_cli::exit_status::{EXIT_INTERNAL, EXIT_REFUSED};
use sluice_cli::terminal::{print_stderr, print_stdout};
use sluice_config::AccessSettings;
use sluice_runtime::telemetry;
use sluice_types::{
    AdminRight, Clock, GroupId, Principal, PrincipalName, QueueName, Right, RoleName, SystemClock,
    Timestamp, TokenClaims, TopicName,
};
use toml::Value;

use crate::cli::report_mistake;

/// The subcommands of `sluice key`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Creates an API key. Prints the key, and the lines for the access file
    New(NewKeyArgs),
}

/// The arguments of `sluice key new`.
#[derive(Debug, Args)]
#[command(after_help = "\
The key goes to standard error, the lines for the access file go to standard output. This command \
shows the key and adds the lines: sluice key new billing --role billing >> access.toml")]
pub(crate) struct NewKeyArgs {
    /// The name of a new principal. Without it, the output is an entry for the keys of an existing one
    name: Option<PrincipalName>,
    /// A role of the new principal. Can be repeated
    #[arg(long = "role", value_name = "ROLE", requires = "name")]
    roles: Vec<RoleName>,
    /// The last day on which the key is valid, such as 2027-03-31, in UTC
    #[arg(long, value_name = "DATE")]
    until: Option<String>,
}

/// The subcommands of `sluice access`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Checks an access file, and prints all mistakes
    Check {
        /// The access file
        file: PathBuf,
    },
    /// Explains whether a principal may do something: which line allows it, or what is missing
    Explain(ExplainArgs),
}

/// The arguments of `sluice access explain`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example: sluice access explain access.toml --principal billing read orders groups billing-1

Exit status: 0 if everything is allowed, 1 if something is not, 64 if the file has mistakes.")]
pub(crate) struct ExplainArgs {
    /// The access file
    file: PathBuf,
    /// What the principal wants to do: a key of a role and a name, such as read TOPIC, groups
    /// GROUP, manage_queues QUEUE or admin read. You can list several
    #[arg(required = true, value_name = "RIGHT NAME")]
    rights: Vec<String>,
    /// The name of the principal
    #[arg(long, value_name = "NAME")]
    principal: PrincipalName,
    /// A value in the roles claim of the principal's token. Can be repeated
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// A value of another claim of the token, for {claim.PATH}. Can be repeated
    #[arg(long = "claim", value_name = "PATH=VALUE", value_parser = Claim::parse)]
    claims: Vec<Claim>,
}

#[derive(Clone, Debug)]
struct Claim {
    path: String,
    value: String,
}

impl Claim {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text.split_once('=') {
            Some((path, value)) if !path.is_empty() && !value.is_empty() => Ok(Self {
                path: path.to_owned(),
                value: value.to_owned(),
            }),
            _ => Err("must be the path of a claim and its value, such as team=shop"),
        }
    }
}

/// Runs `sluice key`.
pub(crate) fn run_key(command: &KeyCommand) -> ExitCode {
    let KeyCommand::New(args) = command;
    let Ok(key) = ApiKey::generate() else {
        telemetry::write_plain_text("the key cannot be created: the system has no random numbers");
        return ExitCode::from(EXIT_INTERNAL);
    };
    let entry = list_entry(&key, args.until.as_deref());
    if !is_accepted(&key, &entry, SystemClock.now()) {
        let until = args.until.as_deref().unwrap_or_default();
        return report_mistake(&format!(
            "--until must be a day that has not passed, such as 2027-03-31, not {until}"
        ));
    }
    print_stderr(format_args!(
        "The API key, which is shown only now:\n\n  {}\n",
        key.reveal()
    ));
    if stdout().is_terminal() {
        print_stderr(match &args.name {
            Some(_) => "For the access file:",
            None => "For the list of keys in the access file:",
        });
    }
    print_stdout(match &args.name {
        Some(name) => principal_lines(name, &entry, &args.roles),
        None => format!("{}\n", Value::from(entry)),
    });
    ExitCode::SUCCESS
}

/// Returns the entry of a key in the access file.
fn list_entry(key: &ApiKey, until: Option<&str>) -> String {
    let hash = KeyHash::of(key.reveal());
    match until {
        Some(day) => format!("{hash} until {day}"),
        None => hash.to_string(),
    }
}

/// Returns whether a node accepts the key now if its access file has this entry.
fn is_accepted(key: &ApiKey, entry: &str, now: Timestamp) -> bool {
    let file = format!("[principal.new]\nkeys = [{}]", Value::from(entry));
    Rules::parse(&file).is_ok_and(|rules| rules.identify_key(key.reveal(), now).is_some())
}

fn principal_lines(name: &PrincipalName, entry: &str, roles: &[RoleName]) -> String {
    let section = section_header("principal", name.as_str());
    let roles: Vec<&str> = roles.iter().map(RoleName::as_str).collect();
    let keys = Value::from(vec![entry]);
    let roles = Value::from(roles);
    format!("\n{section}\nkeys = {keys}\nroles = {roles}\n")
}

/// Runs `sluice access`, which checks an access file or explains what a principal may do.
pub(crate) fn run_access(command: &AccessCommand) -> Result<ExitCode, ExitCode> {
    match command {
        AccessCommand::Check { file } => Ok(check(file, &load(file)?.1)),
        AccessCommand::Explain(args) => explain(args),
    }
}

/// Checks what a node would notice only when a webhook arrives, and prints the warnings.
fn check(file: &Path, rules: &Rules) -> ExitCode {
    let mut warnings = Vec::new();
    let mut mistakes = Vec::new();
    for (identity, signing) in rules.signers() {
        let name = &identity.principal().name;
        if let Err(error) = read_secrets(signing) {
            // The file may exist only where the nodes run.
            let found = if signing.secret_file.exists() {
                &mut mistakes
            } else {
                &mut warnings
            };
            found.push(format!("principal.{name}.secret_file: {error}"));
        }
    }
    for warning in &warnings {
        print_stderr(format_args!("warning: {warning}"));
    }
    if !mistakes.is_empty() {
        return report_mistake(&mistakes.join("\n"));
    }
    let limit = if warnings.is_empty() {
        ""
    } else {
        ", but has warnings"
    };
    print_stdout(format_args!("{} is valid{limit}\n", file.display()));
    ExitCode::SUCCESS
}

/// Checks the access file of a node before the node opens a port.
pub(crate) fn check_configured_file(settings: &AccessSettings) -> Result<(), ExitCode> {
    let Some(file) = &settings.file else {
        return Ok(());
    };
    let (_, rules) = load(file)?;
    let combined = sluice_access::add_logins(file, rules, settings.kafka_logins);
    combined
        .map(drop)
        .map_err(|error| report_mistake(&error.to_string()))
}

/// Returns the text and the rules of an access file, or reports why it cannot be used.
fn load(file: &Path) -> Result<(String, Rules), ExitCode> {
    load_rules(file, check_ingest_query).map_err(|error| report_mistake(&error.to_string()))
}

fn explain(args: &ExplainArgs) -> Result<ExitCode, ExitCode> {
    let rights = parse_rights(&args.rights).map_err(|mistake| report_mistake(&mistake))?;
    let (text, rules) = load(&args.file)?;
    // A file that cannot be used with Kafka's logins has other principals under `kafka/`.
    let rules = rules.clone().with_kafka_logins().unwrap_or(rules);
    let mut claims = TokenClaims::new();
    for Claim { path, value } in args.claims.iter().cloned() {
        claims.entry(path).or_default().insert(value);
    }
    let principal = Principal {
        name: args.principal.clone(),
        roles: args.roles.clone(),
        claims,
    };
    for role in args
        .roles
        .iter()
        .filter(|it| !rules.gives_role(&args.principal, it))
    {
        print_stderr(format_args!(
            "The file does not define the role {role}, so it gives no rights."
        ));
    }
    if rules.mode() == Mode::Observe {
        print_stderr(
            "The mode is \"observe\": what is not allowed is served all the same, and logged.",
        );
    }
    let mut responses = String::new();
    let mut allows_all = true;
    for right in &rights {
        let explanation = rules.explain(&principal, right);
        allows_all &= matches!(
            explanation,
            Explanation::Allowed(_) | Explanation::LeftToAcls
        );
        let reason = reason(&rules, &text, &principal, right, &explanation);
        let _ = writeln!(responses, "{reason}");
    }
    print_stdout(responses);
    Ok(ExitCode::from(if allows_all { 0 } else { EXIT_REFUSED }))
}

/// Parses pairs such as `read orders`.
fn parse_rights(words: &[String]) -> Result<Vec<Right>, String> {
    let (pairs, rest) = words.as_chunks::<2>();
    let rights = pairs.iter().map(|[kind, name]| parse_right(kind, name));
    let rights = rights.collect::<Result<_, _>>()?;
    match rest {
        [] => Ok(rights),
        _ => Err(format!(
            "{} must be followed by a name, as in read orders",
            rest.join(" ")
        )),
    }
}

fn parse_right(kind: &str, name: &str) -> Result<Right, String> {
    let topic = || match name.parse::<TopicName>() {
        Ok(topic) => Ok(topic),
        Err(error) => Err(format!("{name} is not a topic: it {error}")),
    };
    let group = || match name.parse::<GroupId>() {
        Ok(group) => Ok(group),
        Err(error) => Err(format!("the group {name} {error}")),
    };
    let queue = || match name.parse::<QueueName>() {
        Ok(queue) => Ok(queue),
        Err(error) => Err(format!("the queue {name} {error}")),
    };
    match kind {
        "read" => topic().map(Right::Read),
        "write" => topic().map(Right::Write),
        "groups" => group().map(Right::Group),
        "view_queues" => queue().map(Right::ViewQueue),
        "manage_queues" => queue().map(Right::ManageQueue),
        "push_queues" => queue().map(Right::PushQueue),
        "view_schemas" => Ok(Right::ViewSchema(name.to_owned())),
        "register_schemas" => Ok(Right::RegisterSchema(name.to_owned())),
        "manage_topics" => topic().map(Right::ManageTopic),
        "admin" => AdminRight::from_name(name)
            .map(Right::Admin)
            .ok_or_else(|| format!("admin must be followed by metrics, read or write, not {name}")),
        _ => Err(format!(
            "must be read, write, groups, view_queues, manage_queues, push_queues, view_schemas, register_schemas, manage_topics or admin, not {kind}"
        )),
    }
}

/// Returns the response to one question, as a line.
fn reason(
    rules: &Rules,
    text: &str,
    principal: &Principal,
    right: &Right,
    explanation: &Explanation,
) -> String {
    let name = &principal.name;
    let line = |number: Option<usize>| number.map_or_else(String::new, |n| format!(" (line {n})"));
    match explanation {
        Explanation::Allowed(entry) => {
            let line = line(entry.line_in(text));
            format!("yes: {name} may {right}, by {entry}{line}")
        }
        Explanation::Denied(entry) => {
            let line = line(entry.line_in(text));
            format!("no: {name} may not {right}. A denial wins over all other roles: {entry}{line}")
        }
        Explanation::Filtered(role) => {
            let section = section_header("role", role.as_str());
            format!("in part: {name} may {right} only under a filter, by {section} read_where")
        }
        Explanation::DeadLetters(entry) => {
            let line = line(entry.line_in(text));
            format!(
                "in part: {name} may {right}, by {entry}{line}, but only while it holds the dead \
                 letters of a queue that reads no denied topic"
            )
        }
        Explanation::LeftToAcls => {
            format!("yes: as a Kafka login, {name} may {right} if Kafka's ACLs allow it")
        }
        Explanation::NotAllowed => {
            let remedy = remedy(&rules.exclusive_roles(name), name, right);
            format!("no: {name} may not {right}. To allow it, {remedy}")
        }
    }
}

/// Says what to write into the access file to allow something to one principal. `roles` are those that
/// nobody else has.
fn remedy(roles: &[RoleName], name: &PrincipalName, right: &Right) -> String {
    let (key, value) = right.file_entry();
    let value = Value::from(value);
    let is_list = !matches!(right, Right::Admin(_));
    if roles.is_empty() {
        let value = if is_list {
            format!("[{value}]")
        } else {
            value.to_string()
        };
        let principal = section_header("principal", name.as_str());
        return format!(
            "define a role, [role.NAME] with {key} = {value}, and add it to the roles of {principal}"
        );
    }
    let sections = roles
        .iter()
        .map(|role| section_header("role", role.as_str()));
    let sections: Vec<String> = sections.collect();
    let sections = sections.join(" or ");
    if is_list {
        format!("add {value} to {key} in {sections}")
    } else {
        format!("set {key} = {value} in {sections}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
[principal.billing]
roles = ["billing"]

[role.billing]
read = ["payments.*"]
deny = ["payments.cards"]

[principal.shop]
roles = ["team"]

[principal.search]
roles = ["team"]

[role.team]
read = ["public.*"]
"#;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn responses(name: &str, rights: &str) -> Vec<String> {
        let rules = Rules::parse(FILE).unwrap().with_kafka_logins().unwrap();
        let principal = Principal::named(name.parse().unwrap());
        let rights = parse_rights(&words(rights)).unwrap();
        let response = |right: &Right| {
            let explanation = rules.explain(&principal, right);
            reason(&rules, FILE, &principal, right, &explanation)
        };
        rights.iter().map(response).collect()
    }

    #[test]
    fn a_response_names_the_line_that_decides() {
        let responses = responses("billing", "read payments.eu read payments.cards");
        assert_eq!(
            responses,
            [
                r#"yes: billing may read topic payments.eu, by [role.billing] read = "payments.*" (line 6)"#,
                r#"no: billing may not read topic payments.cards. A denial wins over all other roles: [role.billing] deny = "payments.cards" (line 7)"#,
            ]
        );
    }

    #[test]
    fn a_response_says_what_to_write_where() {
        assert_eq!(
            responses("billing", "groups billing-1 admin read"),
            [
                r#"no: billing may not use group billing-1. To allow it, add "billing-1" to groups in [role.billing]"#,
                r#"no: billing may not read the state of the cluster. To allow it, set admin = "read" in [role.billing]"#,
            ]
        );
        assert_eq!(
            responses("corp/alice", "write orders"),
            [
                r#"no: corp/alice may not write to topic orders. To allow it, define a role, [role.NAME] with write = ["orders"], and add it to the roles of [principal."corp/alice"]"#
            ]
        );
    }

    #[test]
    fn the_advice_changes_no_role_that_others_have() {
        assert_eq!(
            responses("shop", "read orders"),
            [
                r#"no: shop may not read topic orders. To allow it, define a role, [role.NAME] with read = ["orders"], and add it to the roles of [principal.shop]"#
            ]
        );
    }

    /// A role with `read` would take all other topics away from it.
    #[test]
    fn a_kafka_login_is_not_advised_to_get_what_its_acls_decide() {
        assert_eq!(
            responses("kafka/shop", "read orders"),
            ["yes: as a Kafka login, kafka/shop may read topic orders if Kafka's ACLs allow it"]
        );
    }

    #[test]
    fn a_question_that_is_not_understood_is_refused() {
        for (rights, expected) in [
            ("read", "read must be followed by a name"),
            ("read orders write", "write must be followed by a name"),
            (
                "delete orders",
                "must be read, write, groups, view_queues, manage_queues, push_queues, view_schemas, register_schemas, manage_topics or admin",
            ),
            ("read or/ders", "or/ders is not a topic"),
            ("admin everything", "metrics, read or write"),
        ] {
            let mistake = parse_rights(&words(rights)).unwrap_err();
            assert!(mistake.contains(expected), "{mistake}");
        }
    }

    #[test]
    fn the_printed_lines_make_the_key_valid() {
        let key = ApiKey::generate().unwrap();
        let name = "corp/alice".parse().unwrap();
        let role = "reader".parse().unwrap();
        let lines = principal_lines(&name, &list_entry(&key, Some("1970-01-03")), &[role]);
        let rules = Rules::parse(&format!("[role.reader]\nread = [\"orders\"]\n{lines}")).unwrap();
        let identity = rules.identify_key(key.reveal(), Timestamp::from_millis(0));
        let identity = identity.unwrap();
        assert_eq!(identity.principal().name, name);
        assert!(identity.rights().can_read(&"orders".parse().unwrap()));
    }

    #[test]
    fn an_invalid_or_past_date_is_refused() {
        let key = ApiKey::generate().unwrap();
        let third_day = Timestamp::from_millis(2 * 24 * 60 * 60 * 1000);
        for (day, is_right) in [("1970-01-03", true), ("1970-01-02", false), ("soon", false)] {
            let entry = list_entry(&key, Some(day));
            assert_eq!(is_accepted(&key, &entry, third_day), is_right, "{day}");
        }
    }
}
