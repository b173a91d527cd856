//! `sluice status` prints whether the cluster is healthy, its alerts and its nodes.

mod display;

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use sluice_api::admin::cluster_response::ClusterResponse;
use tokio::time::{Instant, sleep};

use crate::cli::admin_port::{AdminPort, Client, Failure};
use crate::cli::exit_status::{EXIT_ALERTS, EXIT_SUCCESS, EXIT_UNHEALTHY};
use crate::cli::terminal::{items, show_progress};

/// The time between two attempts with `--wait`.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long to wait for a response. The node itself waits up to a second for its leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `sluice status`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Exit status: 0 if all is well. 1 if there is no leader or a dead node (a node that was shut down \
gracefully is not dead), or the node that responds is not ready or does not reach Kafka. Otherwise 2 if \
there is a critical alert or a warning. 64 if a flag or the API key is wrong, 69 if the admin port does \
not respond.")]
pub(crate) struct Args {
    /// Waits up to this long until the exit status is 0, for example 30s
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// Checks only the nodes, for example during an upgrade
    #[arg(long)]
    no_alerts: bool,
    #[command(flatten)]
    pub(super) port: AdminPort,
}

/// The part of the response of `GET /readyz` that is printed, whether the node is ready or not.
#[derive(Debug, Default, Deserialize)]
struct Readiness {
    node: Option<String>,
    kafka: Option<String>,
    /// Why the node is not ready.
    detail: Option<String>,
}

/// Prints the state of the cluster. It fails unless all is well.
pub(super) async fn run(client: &Client, args: &Args) -> Result<(), Failure> {
    let deadline = Instant::now() + args.wait.unwrap_or_default();
    let (exit_status, response, text) = loop {
        let checked = check(client, args).await;
        if matches!(checked, Ok((EXIT_SUCCESS, ..))) || Instant::now() >= deadline {
            break checked?;
        }
        let left = (deadline - Instant::now()).as_secs();
        show_progress(format_args!("Waiting for up to {left} s"));
        sleep(RETRY_DELAY).await;
    };
    client.print(&response, &text);
    match exit_status {
        EXIT_SUCCESS => Ok(()),
        _ => Err(Failure::new(exit_status, "")),
    }
}

/// Adds the alerts that match a query to `response`, and returns their table.
pub(super) async fn add_alerts(
    client: &Client,
    query: (&str, &str),
    response: &mut Value,
) -> Result<String, Failure> {
    let request = client.get(&["api", "alerts"]).query(&[query]);
    let listed = client.call(request.timeout(REQUEST_TIMEOUT)).await?;
    response["alerts"] = listed["alerts"].clone();
    Ok(display::alerts(&listed))
}

/// Returns the exit status, the response of `GET /api/cluster` with `alerts` added, and the text.
async fn check(client: &Client, args: &Args) -> Result<(u8, Value, String), Failure> {
    let get = |path: &[&str]| client.get(path).timeout(REQUEST_TIMEOUT);
    let mut response = client.call(get(&["api", "cluster"])).await?;
    let cluster: ClusterResponse = client.parse(&response)?;
    // A node that is not ready responds with the reason.
    let readiness = match client.call(get(&["readyz"])).await {
        Err(failure) if failure.problem.is_object() => failure.problem,
        readiness => readiness?,
    };
    let problems = display::problems(&cluster, &client.parse(&readiness)?);
    let listed = if args.no_alerts {
        String::new()
    } else {
        add_alerts(client, ("limit", "1000"), &mut response).await?
    };
    let alerts = items(&response["alerts"]).iter();
    let serious = alerts.filter(|it| it["severity"] != "info").count();
    let exit_status = match (problems.len(), serious) {
        (0, 0) => EXIT_SUCCESS,
        (0, _) => EXIT_ALERTS,
        _ => EXIT_UNHEALTHY,
    };
    let text = format!(
        "{}\n{}\n{listed}{}",
        display::summary(&problems, serious),
        display::rules_warning(&cluster).unwrap_or_default(),
        display::table(&cluster)
    );
    Ok((exit_status, response, text))
}
