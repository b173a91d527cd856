//! `sluice smoke-test` is what `helm test` runs: it checks that the nodes behind a Service are ready,
//! and that they reach Kafka.

use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;
use sluice_api_types::health::{ComponentStatus, ReadyzResponse};
use sluice_runtime::{Trust, http_client_builder, root_cause};

use crate::admin_port::{Failure, read_trust};
use crate::exit_status::{EXIT_UNAVAILABLE, EXIT_UNHEALTHY, EXIT_USAGE};
use crate::terminal::{print_stdout, printable};

/// More requests than nodes, so that each node probably gets one.
const REQUESTS: usize = 9;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags of `sluice smoke-test`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The URL of the client port
    url: Url,
    /// The nodes' http.tls.cert_file. The port must have exactly this certificate
    #[arg(long, value_name = "FILE")]
    server_cert_file: Option<PathBuf>,
}

pub(super) async fn run(args: &Args) -> Result<(), Failure> {
    let client = http_client(args).map_err(|why| Failure::new(EXIT_USAGE, why))?;
    let mut url = args.url.clone();
    url.set_path("readyz");
    for _ in 0..REQUESTS {
        let ready = fetch_readiness(&client, &url).await?;
        let node = ready.node;
        if let ComponentStatus::Degraded = ready.kafka {
            let why = format!("{node} does not reach Kafka: check kafka.bootstrapServers");
            return Err(Failure::new(EXIT_UNHEALTHY, why));
        }
        print_stdout(format_args!(
            "{} is ready, and reaches Kafka\n",
            printable(&node)
        ));
    }
    Ok(())
}

fn http_client(args: &Args) -> Result<reqwest::Client, String> {
    let mut builder = http_client_builder()
        .timeout(REQUEST_TIMEOUT)
        .no_proxy()
        // A Service chooses a node for each connection.
        .pool_max_idle_per_host(0);
    if let Some(path) = &args.server_cert_file {
        builder = read_trust(path, Trust::pinned)?.apply(builder);
    }
    builder.build().map_err(|error| root_cause(&error))
}

async fn fetch_readiness(client: &reqwest::Client, url: &Url) -> Result<ReadyzResponse, Failure> {
    let unavailable = |error: reqwest::Error| {
        let why = format!("cannot ask {url}: {}", root_cause(&error));
        Failure::new(EXIT_UNAVAILABLE, why)
    };
    let response = client.get(url.clone()).send().await.map_err(unavailable)?;
    let status = response.status();
    if !status.is_success() {
        let body = response.text().await.map_err(unavailable)?;
        let why = format!("{url} responds with {status}: {body}");
        return Err(Failure::new(EXIT_UNHEALTHY, why));
    }
    response.json().await.map_err(unavailable)
}
