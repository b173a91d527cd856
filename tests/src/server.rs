//! Runs other servers beside the nodes, such as haproxy and nginx.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::eventually;
use crate::ports::ReservedPort;
use crate::process::ChildProcess;
use crate::run_dir::RunDir;

/// A server that is not ours. It ends when this is dropped.
#[derive(Debug)]
pub struct TestServer {
    process: ChildProcess,
    port: ReservedPort,
    _folder: RunDir,
}

impl TestServer {
    /// Starts `program` with `arguments` and the path of a file that has `config`. In all of them,
    /// `{address}` stands for a free address, and `{folder}` for an empty folder. A name without a
    /// folder is that of a program in `/usr/sbin`.
    ///
    /// # Panics
    /// If the program is not installed, or does not listen within a minute.
    pub async fn start(program: impl AsRef<Path>, arguments: &[&str], config: &str) -> Self {
        let path = Path::new("/usr/sbin").join(program);
        let program = path.file_name().and_then(OsStr::to_str);
        let program = program.expect("a program has a name");
        assert!(path.exists(), "this needs {path:?}: install {program}");
        let folder = RunDir::create(program).expect("a folder can be created");
        let port = ReservedPort::reserve().expect("a port is free");
        let fill = |text: &str| {
            let text = text.replace("{address}", &port.address());
            text.replace("{folder}", &folder.path().to_string_lossy())
        };
        let file = folder.path().join("config");
        let log = folder.path().join("log");
        std::fs::write(file, fill(config)).expect("the folder can be written");
        let arguments = arguments
            .iter()
            .copied()
            .chain(["{folder}/config"])
            .map(fill);
        let process = ChildProcess::spawn(program, path.as_os_str(), arguments, &log, None, |_| {});
        let mut process = process.expect("the server can be started");
        eventually(Duration::from_secs(60), "the server listens", async || {
            if process.status().is_some() {
                panic!("{}", process.error_with_log("has ended"));
            }
            TcpStream::connect(port.address()).await.is_ok()
        })
        .await;
        Self {
            process,
            port,
            _folder: folder,
        }
    }

    /// Returns its host and port.
    pub fn address(&self) -> String {
        self.port.address()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address())
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}
