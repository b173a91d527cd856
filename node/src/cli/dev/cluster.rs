//! Runs the nodes of `sluice dev --nodes` as processes.
//!
//! All nodes listen on the same addresses for clients and operators, and the system passes each
//! connection to one of them. So these addresses still work when a node was killed, like those of a
//! load balancer. Each node also has an address of its own.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use futures::future::select_all;
use sluice_cli::exit_status::{EXIT_INTERNAL, EXIT_SUCCESS};
use sluice_config::Config;
use sluice_runtime::{http_client_builder, telemetry};
use tempfile::TempDir;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::sleep;
use uuid::Uuid;

use super::welcome::{ListedNode, Welcome};
use super::{Args, DevBroker, HTTP_BIND_VARIABLE, KAFKA_VARIABLE, demo, print};
use crate::app::{ADMIN_BIND, HTTP_BIND, ReservedAddress, StartError};
use crate::cli::signals::StopSignals;

/// How long a node that has ended stays away. In this time, one can see how the others continue.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// The time between two checks whether a node is ready.
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Variables that contradict what the nodes get.
const REMOVED_VARIABLES: [&str; 2] = ["SLUICE_CLUSTER__ADVERTISE", "SLUICE_CLUSTER__SECRET_FILE"];

/// The nodes, and what they have in common.
struct DevCluster {
    program: PathBuf,
    bootstrap_servers: String,
    has_real_kafka: bool,
    access_file: Option<PathBuf>,
    secret: String,
    /// The volumes and the logs of the nodes. Removed when this is dropped.
    folder: TempDir,
    http: Vec<ReservedAddress>,
    admin: ReservedAddress,
    nodes: Vec<DevNode>,
}

struct DevNode {
    name: String,
    /// The HTTP address at which clients reach only this node.
    http: ReservedAddress,
    internal: ReservedAddress,
}

struct DevProcess {
    process: Child,
    /// The system closes this pipe when this process ends, even if it is killed. The node ends
    /// then.
    _pipe: Option<ChildStdin>,
}

/// The reason why the nodes cannot run.
#[derive(Debug, thiserror::Error)]
enum DevClusterError {
    #[error(transparent)]
    Address(#[from] StartError),
    #[error("the process of a node, or its folder, cannot be created")]
    Process(#[from] io::Error),
    #[error("the HTTP client cannot be created")]
    Client(#[from] reqwest::Error),
    #[error("{name} exited during startup ({status}). Its log:\n{log}")]
    Ended {
        name: String,
        status: String,
        log: String,
    },
}

/// Runs the nodes until a signal stops this process, and returns the exit status.
pub(super) async fn run(
    args: &Args,
    config: &Config,
    broker: &DevBroker,
    stop_signals: &mut StopSignals,
) -> u8 {
    let run = async {
        let cluster = DevCluster::new(args.nodes, config, broker)?;
        cluster.run(broker, args.demo).await
    };
    tokio::select! {
        // The nodes are killed: nothing of them must be kept.
        _ = stop_signals.next() => EXIT_SUCCESS,
        result = run => {
            let Err(error) = result;
            let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
            let cause = cause.unwrap_or_default();
            telemetry::write_plain_text(&format!("the nodes cannot run: {error}{cause}"));
            EXIT_INTERNAL
        }
    }
}

impl DevCluster {
    /// Reserves the addresses of the nodes.
    fn new(count: u16, config: &Config, broker: &DevBroker) -> Result<Self, DevClusterError> {
        let reserve = |address| ReservedAddress::new(address, HTTP_BIND);
        let http = config.http.bind.iter().copied().map(reserve);
        let http = http.collect::<Result<Vec<_>, _>>()?;
        let host = http[0].address().ip();
        let last_port = http.iter().map(|shared| shared.address().port()).max();
        let nodes = (0..count).map(|number| {
            let next = last_port.unwrap_or_default().saturating_add(1 + number);
            let [next, any] = [next, 0].map(|port| SocketAddr::new(host, port));
            Ok(DevNode {
                name: format!("sluice-{number}"),
                http: reserve(next).or_else(|_| reserve(any))?,
                internal: reserve(SocketAddr::from(([127, 0, 0, 1], 0)))?,
            })
        });
        Ok(Self {
            program: std::env::current_exe()?,
            bootstrap_servers: broker.address().to_owned(),
            has_real_kafka: !broker.is_embedded(),
            access_file: config.access.file.clone(),
            secret: Uuid::new_v4().to_string(),
            folder: tempfile::Builder::new().prefix("sluice-dev-").tempdir()?,
            nodes: nodes.collect::<Result<_, StartError>>()?,
            http,
            admin: ReservedAddress::new(config.admin.bind, ADMIN_BIND)?,
        })
    }

    /// Runs the nodes, and starts each again that ends. Returns only if this is not possible.
    async fn run(&self, broker: &DevBroker, has_demo: bool) -> Result<Infallible, DevClusterError> {
        let started: io::Result<Vec<_>> = self.nodes.iter().map(|node| self.start(node)).collect();
        let mut started = started?;
        let ends = started.iter_mut().map(|node| Box::pin(node.process.wait()));
        tokio::select! {
            ready = self.wait_until_ready() => ready?,
            (status, index, _) = select_all(ends) => {
                let node = &self.nodes[index];
                return Err(DevClusterError::Ended {
                    name: node.name.clone(),
                    status: status?.to_string(),
                    log: fs::read_to_string(self.log_file(node))?,
                });
            }
        }
        let http = self.http[0].address();
        let admin = self.admin.address();
        tracing::info!(%http, %admin, "listening");
        if has_demo {
            demo::start(http);
        }
        let processes = self.nodes.iter().zip(&started);
        let processes = processes.map(|(node, running)| ListedNode {
            name: node.name.clone(),
            pid: running.process.id().unwrap_or_default(),
            http: node.http.address(),
        });
        print(Welcome {
            http,
            admin,
            broker,
            nodes: &processes.collect::<Vec<_>>(),
            access_file: self.access_file.as_deref(),
        });
        let running = self.nodes.iter().zip(started);
        let running = running.map(|(node, running)| Box::pin(self.keep_running(node, running)));
        select_all(running).await.0
    }

    fn start(&self, node: &DevNode) -> io::Result<DevProcess> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.log_file(node))?;
        let http = self.http.iter().chain([&node.http]);
        let internal = self.nodes.iter().map(|node| &node.internal);
        let mut command = Command::new(&self.program);
        command
            .args(["dev-node", &node.name])
            .args(self.has_real_kafka.then_some("--real-kafka"))
            .env(KAFKA_VARIABLE, &self.bootstrap_servers)
            .env(HTTP_BIND_VARIABLE, list(http))
            .env("SLUICE_ADMIN__BIND", self.admin.address().to_string())
            .env("SLUICE_CLUSTER__BIND", node.internal.address().to_string())
            .env("SLUICE_CLUSTER__PEERS", list(internal))
            .env("SLUICE_CLUSTER__SECRET", &self.secret)
            .env(
                "SLUICE_CLUSTER__DATA_DIR",
                self.folder.path().join(&node.name),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Ctrl-C in a terminal ends only this process, which then kills the nodes.
            .process_group(0)
            .kill_on_drop(true);
        if let Some(file) = &self.access_file {
            command.env("SLUICE_ACCESS__FILE", file);
        }
        for name in REMOVED_VARIABLES {
            command.env_remove(name);
        }
        let mut process = command.spawn()?;
        Ok(DevProcess {
            // Taken out, because waiting for the process would close it.
            _pipe: process.stdin.take(),
            process,
        })
    }

    async fn wait_until_ready(&self) -> Result<(), DevClusterError> {
        let client = http_client_builder().no_proxy().build()?;
        for node in &self.nodes {
            let url = format!("http://{}/readyz", node.http.address());
            while !client
                .get(&url)
                .send()
                .await
                .is_ok_and(|response| response.status().is_success())
            {
                sleep(READY_CHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Starts a node again, some time after it has ended, forever.
    async fn keep_running(
        &self,
        node: &DevNode,
        mut running: DevProcess,
    ) -> Result<Infallible, DevClusterError> {
        loop {
            let status = running.process.wait().await?;
            print(format_args!(
                "{} has ended ({status}). The other nodes take over its sessions. \
                 It starts again in {} seconds.\n",
                node.name,
                RESTART_DELAY.as_secs()
            ));
            sleep(RESTART_DELAY).await;
            running = self.start(node)?;
            let pid = running.process.id().unwrap_or_default();
            print(format_args!(
                "{} runs again, as process {pid}.\n",
                node.name
            ));
        }
    }

    fn log_file(&self, node: &DevNode) -> PathBuf {
        self.folder.path().join(format!("{}.log", node.name))
    }
}

fn list<'a>(addresses: impl Iterator<Item = &'a ReservedAddress>) -> String {
    let texts: Vec<String> = addresses
        .map(|reserved| reserved.address().to_string())
        .collect();
    texts.join(",")
}
