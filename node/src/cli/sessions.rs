//! `sluice sessions` lists the sessions of the cluster, explains one, or ends it.

use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use reqwest::{Method, StatusCode, Url};
use sluice_api::admin::session_response::{ConsumerList, InspectedConsumer, ListedConsumer};
use sluice_types::ConsumerId;

use super::admin_port::{AdminPort, StatusError, fetch, parse};
use super::exit_status::{EXIT_UNAVAILABLE, EXIT_UNHEALTHY, EXIT_USAGE};
use super::terminal::{align, or_dash, print_stderr, print_stdout};

/// The flags of `sluice sessions`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Exit status: 1 if nothing is known of the session, 64 if a flag or the API key is wrong, 69 if the \
admin port does not respond.")]
pub(crate) struct Args {
    /// The consumer id of a session to explain, also if it has ended
    #[arg(conflicts_with_all = ["group", "search", "sort", "limit"])]
    id: Option<ConsumerId>,
    /// Ends this session. With access control, this needs admin = "write"
    #[arg(long, requires = "id", conflicts_with = "json")]
    end: bool,
    /// Lists only the sessions of this consumer group
    #[arg(long)]
    group: Option<String>,
    /// Lists only sessions with this text in their id, group, topics, principal, node or client address
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// The order of the list
    #[arg(long, default_value = "lag_records", value_parser = ["id", "lag_records", "lag_ms", "idle_ms", "cause"])]
    sort: String,
    /// The most sessions in the list
    #[arg(long, value_name = "NUMBER", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    limit: u16,
    /// Prints the response of the admin port as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    port: AdminPort,
}

pub(crate) async fn run(args: &Args) -> ExitCode {
    match output(args).await {
        Ok(text) => {
            print_stdout(text);
            ExitCode::SUCCESS
        }
        Err((code, why)) => {
            print_stderr(why);
            code
        }
    }
}

async fn output(args: &Args) -> Result<String, (ExitCode, String)> {
    let usage = |why: String| (ExitCode::from(EXIT_USAGE), why);
    let (client, base) = (
        args.port.http_client().map_err(usage)?,
        args.port.full_url(),
    );
    let failed = |error: StatusError| (error.exit_code(), format!("cannot ask {base}: {error}"));
    let (method, path) = match &args.id {
        Some(id) if args.end => (Method::POST, format!("/{id}/end")),
        Some(id) => (Method::GET, format!("/{id}")),
        None => (Method::GET, String::new()),
    };
    let url = Url::parse(&format!("{base}/api/consumers{path}"));
    let mut url = url.map_err(|error| usage(format!("--url is not valid: {error}")))?;
    if args.id.is_none() {
        let filters = [("group_id", &args.group), ("search", &args.search)];
        url.query_pairs_mut()
            .append_pair("sort", &args.sort)
            .append_pair("limit", &args.limit.to_string())
            .extend_pairs(filters.iter().filter_map(|it| Some((it.0, it.1.as_ref()?))));
    }
    let response = fetch(
        client.request(method, url),
        &base,
        args.port.api_key.as_deref(),
    );
    let (status, text) = response.await.map_err(failed)?;
    if !status.is_success() {
        let problem: serde_json::Value = parse(&text).map_err(failed)?;
        let code = match status {
            StatusCode::NOT_FOUND => EXIT_UNHEALTHY,
            _ if status.is_client_error() => EXIT_USAGE,
            _ => EXIT_UNAVAILABLE,
        };
        let detail = problem["detail"].as_str().unwrap_or_default();
        return Err((code.into(), format!("the status is {status}: {detail}")));
    }
    Ok(match &args.id {
        Some(id) if args.end => format!("{id} has ended\n"),
        _ if args.json => format!("{}\n", text.trim_end()),
        Some(_) => explain(&parse(&text).map_err(failed)?),
        None => list(&parse(&text).map_err(failed)?),
    })
}

fn list(page: &ConsumerList) -> String {
    let mut text = table(&page.consumers);
    text += &format!("\n{} of {} sessions\n", page.consumers.len(), page.total);
    for node in &page.silent_nodes {
        text += &format!("{node} did not respond\n");
    }
    text
}

fn table(sessions: &[ListedConsumer]) -> String {
    let headings = [
        "SESSION",
        "GROUP",
        "PRINCIPAL",
        "CLIENT",
        "NODE",
        "LAG",
        "BEHIND",
        "IDLE",
        "DIAGNOSIS",
    ];
    let rows = sessions.iter().map(|session| {
        let live = session.live.as_ref();
        let diagnosis = live.and_then(|live| live.diagnosis.as_ref());
        [
            session.consumer_id.to_string(),
            session.group_id.to_string(),
            or_dash(session.principal.as_ref()),
            or_dash(live.and_then(|live| live.client_address)),
            session.owner.to_string(),
            or_dash(live.and_then(|live| live.lag_records)),
            or_dash(live.and_then(|live| live.lag_ms).map(seconds)),
            or_dash(live.map(|live| seconds(live.idle_ms))),
            or_dash(diagnosis.map(|diagnosis| &diagnosis.detail)),
        ]
    });
    align(headings, &[5, 6, 7], rows)
}

fn explain(session: &InspectedConsumer) -> String {
    let events = session.events.iter().rev().map(|it| {
        let kind = serde_json::json!(it.kind);
        let (kind, detail) = (or_dash(kind.as_str()), it.detail.clone());
        [time(it.at), it.node.to_string(), kind, detail]
    });
    let events = align(["TIME", "NODE", "EVENT", "DETAIL"], &[], events);
    if session.consumer.is_none() {
        return format!("The session has ended.\n\n{events}");
    }
    let partitions = session.partitions.iter().map(|it| {
        let numbers = [Some(it.committed), Some(it.position), it.end];
        let [committed, position, end] = numbers.map(or_dash);
        let name = format!("{}/{}", it.topic, it.partition);
        [name, committed, position, end, or_dash(it.lag_records)]
    });
    let headings = ["PARTITION", "COMMITTED", "POSITION", "END", "LAG"];
    let partitions = align(headings, &[1, 2, 3, 4], partitions);
    let requests = session.requests.iter().map(|it| {
        let response = it.error.clone().unwrap_or_else(|| "ok".to_owned());
        let (client, count) = (or_dash(it.address), it.count.to_string());
        [
            client,
            it.request.clone(),
            response,
            count,
            time(it.last_at),
        ]
    });
    let headings = ["CLIENT", "REQUEST", "RESPONSE", "COUNT", "LAST"];
    let requests = align(headings, &[3], requests);
    let summary = table(session.consumer.as_slice());
    [summary, partitions, requests, events].join("\n")
}

fn seconds(millis: u64) -> String {
    format!("{} s", millis / 1_000)
}

fn time(millis: i64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(millis.unsigned_abs());
    humantime::format_rfc3339_seconds(time).to_string()
}
