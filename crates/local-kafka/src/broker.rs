//! Runs a single broker, which is also the controller.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::{Error, Jars, process, settings};

const HEAP_MIB: u32 = 512;

/// The time that the broker has to listen: 3 s on an idle machine, much longer on a busy one.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A Kafka broker on a free port of 127.0.0.1. The broker is killed and its data is removed when
/// this value is dropped, or when this process ends for any reason.
#[derive(Debug)]
pub struct LocalKafka {
    address: SocketAddr,
    version: String,
    process: Child,
    folder: TempDir,
}

impl LocalKafka {
    /// Starts Kafka, and returns when it accepts connections.
    ///
    /// # Errors
    /// If it ends or does not listen in time. The error contains the end of its log.
    pub fn start(jars: &Jars) -> Result<Self, Error> {
        let folder = tempfile::Builder::new().prefix("sluice-kafka-").tempdir();
        let folder = folder.map_err(Error::io("create a temporary folder"))?;
        let reserve = || reserve_port().map_err(Error::io("find a free port"));
        let (_port, address) = reserve()?;
        let (_controller_port, controller) = reserve()?;
        let properties = server_properties(address, controller, &folder.path().join("data"));
        settings::write(folder.path(), &properties)?;
        jars.format_storage(folder.path())?;

        let log = folder.path().join("server.log");
        let process = process::watched_command(jars.java(), &log, Some(folder.path()))?
            .args(jars.broker_arguments(HEAP_MIB, folder.path()))
            .current_dir(folder.path())
            .spawn();
        let mut kafka = Self {
            address,
            version: jars.version().to_owned(),
            process: process.map_err(Error::io("start Kafka"))?,
            folder,
        };
        match kafka.wait_until_listening() {
            Ok(()) => Ok(kafka),
            Err(status) => Err(Error::CommandFailed {
                program: "Kafka".to_owned(),
                status,
                output: process::tail(&log, 25),
            }),
        }
    }

    /// Returns the address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the version of Kafka, such as `4.2.0`.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Returns the temporary folder with Kafka's settings, data and log.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    #[expect(clippy::disallowed_methods, reason = "no async runtime runs yet")]
    fn wait_until_listening(&mut self) -> Result<(), String> {
        for _ in 0..START_TIMEOUT.as_millis() / CHECK_INTERVAL.as_millis() {
            if let Ok(Some(status)) = self.process.try_wait() {
                return Err(status.to_string());
            }
            if TcpStream::connect(self.address).is_ok() {
                return Ok(());
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        Err(format!("it does not listen after {START_TIMEOUT:?}"))
    }
}

impl Drop for LocalKafka {
    fn drop(&mut self) {
        // These fail only if the process has already ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Binds a free port without listening. The system gives it to nobody else while the socket exists,
/// but Java can listen on it, because both set `SO_REUSEADDR`.
fn reserve_port() -> io::Result<(Socket, SocketAddr)> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
    socket.set_reuse_address(true)?;
    let address = socket.local_addr()?.as_socket();
    Ok((socket, address.ok_or(io::ErrorKind::AddrNotAvailable)?))
}

fn server_properties(address: SocketAddr, controller: SocketAddr, data: &Path) -> String {
    let mut all = settings::small_cluster(1);
    let plain = format!("PLAINTEXT://{address}");
    let own = [
        ("process.roles", "broker,controller".to_owned()),
        ("node.id", "1".to_owned()),
        ("controller.quorum.voters", format!("1@{controller}")),
        ("controller.listener.names", "CONTROLLER".to_owned()),
        ("listeners", format!("{plain},CONTROLLER://{controller}")),
        ("advertised.listeners", plain),
        ("log.dirs", data.display().to_string()),
    ];
    all.extend(own.map(|(key, value)| (key.to_owned(), value)));
    settings::to_text(&all)
}
