//! `sluice status` prints whether the cluster is healthy, its alerts, its nodes and its heaviest
//! principals.

mod display;
mod team;

use std::time::Duration;

use serde::Serialize;
use sluice_api_types::admin::{
    Alert, AlertList, AlertQuery, ClusterResponse, ListLimit, ListedGroup, Severity, UsageList,
    UsageListQuery,
};
use sluice_api_types::health::{ComponentStatus, ReadyzResponse};
use sluice_api_types::problem::Code;
use tokio::time::{Instant, sleep};

use crate::admin_port::{AdminPort, Client, Failure};
use crate::exit_status::{EXIT_ALERTS, EXIT_SUCCESS, EXIT_UNHEALTHY};
use crate::terminal::show_progress;
pub(super) use display::alerts_table;

/// The time between two attempts with `--wait`.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to wait for a response. The node itself waits up to a second for its leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How many of the heaviest principals are shown.
const MAX_PRINCIPALS: ListLimit = ListLimit::new(5);
const DELAY_NOTE: &str =
    "\nGroups and queues are checked periodically, so the last minute's problems may be missing.\n";

/// The flags of `sluice status`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Exit status: 0 if all is well. 1 if there is no leader or a dead node (a node that was shut down \
gracefully is not dead), or the node that responds is not ready or does not reach Kafka. Otherwise 2 if \
there is a critical alert or a warning. 64 if a flag or the API key is wrong, 69 if the admin port does \
not respond.

On the client port, it shows your own alerts and groups, and only the alerts decide between 0 and 2.")]
pub struct Args {
    /// Waits up to this long until the exit status is 0, for example 30s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// Checks only the nodes, for example during an upgrade
    #[arg(long)]
    no_alerts: bool,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

/// The readiness of the node that responds.
enum Readiness {
    Ready,
    WithoutKafka { node: String },
    NotReady { reason: String },
}

/// The result of one check. With `--json`, it is the output.
#[derive(Serialize)]
struct Report {
    /// `None` on the client port.
    #[serde(flatten)]
    cluster: Option<ClusterResponse>,
    /// Only on the client port.
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<Vec<ListedGroup>>,
    /// `None` with `--no-alerts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    alerts: Option<Vec<Alert>>,
    /// `None` with `--no-alerts`.
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<UsageList>,
    #[serde(skip)]
    text: String,
    #[serde(skip)]
    exit_status: u8,
}

/// Prints the state of the cluster. It fails unless all is well.
pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let deadline = Instant::now() + args.wait.unwrap_or_default();
    let report = loop {
        let checked = check(client, args).await;
        let is_healthy = checked
            .as_ref()
            .is_ok_and(|report| report.exit_status == EXIT_SUCCESS);
        if is_healthy || Instant::now() >= deadline {
            break checked?;
        }
        let left = (deadline - Instant::now()).as_secs();
        show_progress(format_args!("Waiting for up to {left} s"));
        sleep(RETRY_DELAY).await;
    };
    client.print(&report, &report.text);
    match report.exit_status {
        EXIT_SUCCESS => Ok(()),
        exit_status => Err(Failure::new(exit_status, "")),
    }
}

pub(super) async fn fetch_alerts(client: &Client, query: AlertQuery) -> Result<AlertList, Failure> {
    let request = client.get(&["api", "alerts"]).query(&query);
    client.fetch(request.timeout(REQUEST_TIMEOUT)).await
}

pub(super) async fn fetch_all_alerts(client: &Client) -> Result<AlertList, Failure> {
    let query = AlertQuery {
        limit: ListLimit::MAX,
        ..AlertQuery::default()
    };
    fetch_alerts(client, query).await
}

async fn fetch_usage(client: &Client) -> Result<UsageList, Failure> {
    let request = client.get(&["api", "usage"]).query(&UsageListQuery {
        limit: MAX_PRINCIPALS,
    });
    client.fetch(request.timeout(REQUEST_TIMEOUT)).await
}

async fn fetch_readiness(client: &Client) -> Result<Readiness, Failure> {
    let request = client.get(&["readyz"]).timeout(REQUEST_TIMEOUT);
    match client.fetch::<ReadyzResponse>(request).await {
        Ok(ready) => Ok(match ready.kafka {
            ComponentStatus::Ok => Readiness::Ready,
            ComponentStatus::Degraded => Readiness::WithoutKafka { node: ready.node },
        }),
        Err(Failure {
            problem: Some(problem),
            ..
        }) => Ok(Readiness::NotReady {
            reason: problem.detail,
        }),
        Err(failure) => Err(failure),
    }
}

fn count_serious<'a>(alerts: impl IntoIterator<Item = &'a Alert>) -> usize {
    let alerts = alerts.into_iter();
    alerts.filter(|it| it.severity != Severity::Info).count()
}

async fn check(client: &Client, args: &Args) -> Result<Report, Failure> {
    let request = client.get(&["api", "cluster"]).timeout(REQUEST_TIMEOUT);
    let cluster: ClusterResponse = match client.fetch(request).await {
        // The nodes are all that --no-alerts checks, and the client port does not show them.
        Err(failure) if failure.has_code(Code::RouteNotFound) && !args.no_alerts => {
            return team::check(client).await;
        }
        fetched => fetched?,
    };
    let problems = display::problems(&cluster, &fetch_readiness(client).await?);
    let listed = if args.no_alerts {
        None
    } else {
        Some(fetch_all_alerts(client).await?)
    };
    let usage = if args.no_alerts {
        None
    } else {
        Some(fetch_usage(client).await?)
    };
    let alerts = listed.iter().flat_map(|listed| &listed.alerts);
    let serious = count_serious(alerts);
    let exit_status = match (problems.len(), serious) {
        (0, 0) => EXIT_SUCCESS,
        (0, _) => EXIT_ALERTS,
        _ => EXIT_UNHEALTHY,
    };
    let mut text = format!(
        "{}\n{}\n{}{}",
        display::summary(&problems, serious),
        display::rules_warning(&cluster).unwrap_or_default(),
        listed.as_ref().map(alerts_table).unwrap_or_default(),
        display::table(&cluster)
    );
    if let Some(usage) = &usage {
        text += &display::usage_table(usage);
    }
    if exit_status == EXIT_SUCCESS && listed.is_some() {
        text += DELAY_NOTE;
    }
    Ok(Report {
        cluster: Some(cluster),
        groups: None,
        alerts: listed.map(|listed| listed.alerts),
        usage,
        text,
        exit_status,
    })
}
