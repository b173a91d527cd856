//! Runs a Kafka broker in its own JVM process. It keeps its ports and its data when it restarts.

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use nix::sys::signal::Signal;
use sluice_local_kafka::DEFAULT_VERSION;
use sluice_local_kafka::settings::{self as local_settings, CLUSTER_ID};
use tokio::net::TcpStream;
use uuid::Uuid;

use super::client_proxy::ClientProxy;
use super::jars::Jars;
use super::settings::{self, Listeners, SEPARATE_CONTROLLER, SharedSettings};
use crate::fault_proxy::FaultProxy;
use crate::ports::ReservedPort;
use crate::process::{self, ChildProcess};
use crate::run_dir::RunDir;
use crate::{Error, wait};

/// The time that a broker has to listen: 3 s on an idle machine, much longer on a busy one.
const START_TIMEOUT: Duration = Duration::from_secs(180);

/// The folder of Kafka's Raft log, in the data folder, and its first snapshot, which has the
/// features of the cluster.
const METADATA_FOLDER: &str = "__cluster_metadata-0";
const FIRST_SNAPSHOT: &str = "00000000000000000000-0000000000.checkpoint";

/// Runs one broker of a [`TestKafka`](super::TestKafka), which is usually also a controller. Tests use it
/// to disrupt a single broker. When it is dropped, the process is killed and its data is removed.
#[derive(Debug)]
pub struct Broker {
    id: usize,
    /// Stands before `run`, because fields are dropped in order: the process must end before its
    /// folder is removed.
    process: Mutex<Option<ChildProcess>>,
    zookeeper: Option<ChildProcess>,
    jars: Jars,
    heap_mib: u32,
    listeners: Listeners,
    /// The URL with the keys of a token issuer.
    issuer_keys: Option<String>,
    client_proxy: Option<ClientProxy>,
    /// Stands between this broker and the controller, unless the broker is a controller itself.
    controller_link: Option<FaultProxy>,
    /// Delays the connections of the other brokers to this one.
    _replication_link: Option<FaultProxy>,
    is_cut_off: AtomicBool,
    run: RunDir,
    _ports: Vec<ReservedPort>,
}

/// The settings of one broker, for [`Broker::prepare`].
pub(crate) struct BrokerSetup {
    pub(crate) id: usize,
    pub(crate) listeners: Listeners,
    pub(crate) ports: Vec<ReservedPort>,
    pub(crate) client_proxy: Option<ClientProxy>,
    pub(crate) controller_link: Option<FaultProxy>,
    pub(crate) replication_link: Option<FaultProxy>,
    pub(crate) heap_mib: u32,
}

impl BrokerSetup {
    /// Returns the settings of a controller that is not a broker, and has only this port.
    pub(crate) fn of_controller(port: ReservedPort) -> Self {
        Self {
            id: SEPARATE_CONTROLLER,
            listeners: Listeners {
                plain: port.number(),
                controller: port.number(),
                sasl: None,
                proxied: None,
                replication: None,
            },
            ports: vec![port],
            client_proxy: None,
            controller_link: None,
            replication_link: None,
            heap_mib: 128,
        }
    }
}

impl Broker {
    /// Writes the settings of a broker and formats its data folder, unless the test brings one.
    pub(crate) fn prepare(
        setup: BrokerSetup,
        common: &SharedSettings,
        jars: Jars,
    ) -> Result<Self, Error> {
        let run = RunDir::create(&format!("kafka{}", setup.id))?;
        let mut broker = Self {
            id: setup.id,
            process: Mutex::new(None),
            zookeeper: None,
            jars,
            heap_mib: setup.heap_mib,
            listeners: setup.listeners,
            issuer_keys: common.overrides.get(settings::ISSUER_KEYS).cloned(),
            client_proxy: setup.client_proxy,
            controller_link: setup.controller_link,
            _replication_link: setup.replication_link,
            is_cut_off: AtomicBool::new(false),
            run,
            _ports: setup.ports,
        };
        let text =
            settings::server_properties(broker.id, &broker.listeners, common, &broker.file("data"));
        local_settings::write(broker.run.path(), &text)?;
        if common.zookeeper {
            broker.zookeeper = Some(broker.launch_zookeeper()?);
        } else if !common.overrides.contains_key("log.dirs") {
            broker.format_data(common.is_controller(broker.id))?
        }
        Ok(broker)
    }

    fn launch_zookeeper(&self) -> Result<ChildProcess, Error> {
        let data = self.file("zookeeper");
        let settings = self.file("zookeeper.properties");
        let text = format!(
            "clientPortAddress=127.0.0.1\nclientPort={}\ndataDir={}\nadmin.enableServer=false\n\
             forceSync=no\npreAllocSize=1024\n",
            self.listeners.controller,
            data.display()
        );
        fs::write(&settings, text).map_err(Error::io("write ZooKeeper's settings"))?;
        let main = "org.apache.zookeeper.server.ZooKeeperServerMain";
        let mut arguments = self.jars.arguments(64, main);
        arguments.push(settings.into_os_string());
        let java = self.jars.java();
        let log = self.file("zookeeper.log");
        ChildProcess::spawn("ZooKeeper", java, arguments, &log, Some(&data), |_| {})
    }

    /// Creates the data folder with the two files that Kafka's `StorageTool` creates. The tool
    /// needs a second of processor time, so for the default version it runs only once in each
    /// process.
    fn format_data(&self, is_controller: bool) -> Result<(), Error> {
        static FEATURES: OnceLock<Vec<u8>> = OnceLock::new();
        let metadata_dir = self.data_dir().join(METADATA_FOLDER);
        let features_file = metadata_dir.join(FIRST_SNAPSHOT);
        let in_data = || Error::io("format the broker's data folder");
        let is_default = self.jars.version() == DEFAULT_VERSION;
        // 22 characters of base64, as for the id of the cluster.
        let directory_id = &format!("{}A", Uuid::new_v4().simple())[11..];
        let identity = format!(
            "version=1\nnode.id={}\ncluster.id={CLUSTER_ID}\ndirectory.id={directory_id}\n",
            self.id
        );
        let write_identity = || {
            fs::create_dir_all(&metadata_dir)
                .and_then(|()| fs::write(self.data_dir().join("meta.properties"), identity))
        };
        // Only controllers have the features from the start.
        if !is_controller {
            return write_identity().map_err(in_data());
        }
        if let Some(features) = FEATURES.get().filter(|_| is_default) {
            let written = write_identity().and_then(|()| fs::write(&features_file, features));
            return written.map_err(in_data());
        }
        self.jars.format_storage(self.run.path())?;
        if is_default {
            let features = fs::read(&features_file).map_err(in_data())?;
            FEATURES.get_or_init(|| features);
        }
        Ok(())
    }

    /// Returns the broker id in Kafka. The first one is 1.
    pub fn id(&self) -> usize {
        self.id
    }

    /// Returns the address (`host:port`) of the listener that leads directly to this broker.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.listeners.plain)
    }

    /// Returns the proxy in front of this broker, if the cluster was built with
    /// [`through_proxy`](super::TestKafkaBuilder::through_proxy).
    pub fn proxy(&self) -> Option<&FaultProxy> {
        self.client_proxy().map(|proxy| &proxy.faults)
    }

    pub(super) fn client_proxy(&self) -> Option<&ClientProxy> {
        self.client_proxy.as_ref()
    }

    pub(super) async fn cut_controller_link(&self) {
        self.is_cut_off.store(true, Ordering::Relaxed);
        self.controller_link().refuse_connections().await;
    }

    pub(super) async fn heal_controller_link(&self) {
        self.controller_link().heal().await;
        self.is_cut_off.store(false, Ordering::Relaxed);
    }

    fn controller_link(&self) -> &FaultProxy {
        let link = self.controller_link.as_ref();
        link.expect("Kafka was built with single_controller(), and this is not its first broker")
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Returns whether the broker runs and can reach the controller.
    pub(super) fn is_connected(&self) -> bool {
        self.is_running() && !self.is_cut_off()
    }

    /// Kills the broker's process with SIGKILL. Its ports stay reserved and its data is kept.
    pub fn kill(&self) {
        if let Some(process) = self.process().as_mut() {
            process.kill();
        }
    }

    /// Shuts the broker down with SIGTERM, so it first moves its partition leaderships to other
    /// brokers.
    ///
    /// # Errors
    /// If it has not ended after a minute.
    pub async fn stop(&self) -> Result<(), Error> {
        self.signal(Signal::SIGTERM);
        let status = || self.process().as_mut().and_then(ChildProcess::status);
        match process::wait_exit(Duration::from_secs(60), status).await {
            Some(_) => Ok(()),
            None => Err(self.error_with_log("it does not end after SIGTERM")),
        }
    }

    /// Stops all threads of the broker with SIGSTOP. Connections stay open, but no request is
    /// answered. Its controller may fence the broker for a while after it continues.
    pub fn freeze(&self) {
        self.signal(Signal::SIGSTOP);
    }

    /// Continues a frozen broker with SIGCONT.
    pub fn unfreeze(&self) {
        self.signal(Signal::SIGCONT);
    }

    /// Starts the broker again with the same ports and data. If it still runs, it is killed first.
    /// This returns when the broker listens; [`TestKafka::restart`](super::TestKafka::restart) also
    /// waits until the partitions have leaders.
    ///
    /// # Errors
    /// If the broker ends or does not listen in time. The error contains the end of its log.
    pub async fn restart(&self) -> Result<(), Error> {
        self.kill();
        self.launch()?;
        self.wait_until_listening().await
    }

    /// Changes a property of the broker. This takes effect at the next start.
    pub(crate) fn set_property(&self, name: &str, value: &str) -> Result<(), Error> {
        // If a property is in the file twice, Java uses the last one.
        let mut settings = fs::OpenOptions::new();
        settings
            .append(true)
            .open(self.file(local_settings::SERVER_FILE))
            .and_then(|mut file| writeln!(file, "{name}={value}"))
            .map_err(Error::io("change the broker's settings"))
    }

    /// Returns whether the broker's process exists. A frozen process counts as running.
    pub fn is_running(&self) -> bool {
        self.process()
            .as_mut()
            .is_some_and(|process| process.status().is_none())
    }

    /// Returns the id of the broker's process, or `None` if it was never started.
    pub fn pid(&self) -> Option<u32> {
        self.process().as_ref().map(ChildProcess::id)
    }

    pub fn log_file(&self) -> PathBuf {
        self.file("server.log")
    }

    /// Returns the ports on which the broker listens.
    pub(crate) fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    /// Returns the Java program and the jars that run the broker.
    pub(crate) fn jars(&self) -> &Jars {
        &self.jars
    }

    /// Starts the broker's process and returns at once.
    pub(crate) fn launch(&self) -> Result<(), Error> {
        let data = self.file("data");
        let mut arguments = self.jars.broker_arguments(self.heap_mib, self.run.path());
        if let Some(url) = &self.issuer_keys {
            // Kafka requests only URLs that are allowed in this way.
            let allowed = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}");
            arguments.insert(0, allowed.into());
        }
        let process = ChildProcess::spawn(
            &format!("Kafka broker {}", self.id),
            self.jars.java(),
            arguments,
            &self.log_file(),
            Some(&data),
            |command| {
                command.current_dir(self.run.path());
            },
        )?;
        *self.process() = Some(process);
        Ok(())
    }

    /// Waits until the broker accepts connections.
    pub(crate) async fn wait_until_listening(&self) -> Result<(), Error> {
        let address = SocketAddr::from(([127, 0, 0, 1], self.listeners.plain));
        let listens = wait::wait_for(START_TIMEOUT, async || {
            if !self.is_running() {
                return Some(false);
            }
            TcpStream::connect(address).await.ok().map(|_| true)
        })
        .await;
        match listens {
            Some(true) => Ok(()),
            Some(false) => Err(self.error_with_log("it ended while starting")),
            None => Err(self.error_with_log(format!("it does not listen at {address}"))),
        }
    }

    /// Returns an error that says what went wrong with this broker, and keeps its files.
    pub(crate) fn error_with_log(&self, what: impl std::fmt::Display) -> Error {
        self.run.keep();
        match self.process().as_ref() {
            Some(process) => process.error_with_log(what),
            None => Error::Process {
                what: format!("Kafka broker {}: {what}", self.id),
                log: self.log_file(),
                tail: String::new(),
            },
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(process) = self.process().as_mut() {
            process.signal(signal);
        }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.file("data")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.run.path().join(name)
    }

    fn process(&self) -> MutexGuard<'_, Option<ChildProcess>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
