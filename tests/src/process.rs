//! Runs a broker, a node or a schema registry as a child process that ends when the test process
//! ends.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus};
use std::time::Duration;

use nix::sys::signal::{self, Signal};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use sluice_local_kafka::process as local;
pub use sluice_local_kafka::process::{read_log, run_command, tail};

use crate::cpu_time::CpuTime;
use crate::{Error, test_cost, wait};

/// Controls a child process, such as a broker or a node, whose output goes to a log file. The
/// process may be running or have ended.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    name: String,
    child: Child,
    /// Taken from `child`, because `wait` would close it and so trigger the watchdog.
    watchdog_pipe: Option<ChildStdin>,
    status: Option<ExitStatus>,
    /// As of the last call of [`status`](Self::status).
    cpu_time: CpuTime,
    log: PathBuf,
}

impl ChildProcess {
    /// Starts the `program` of a broker, a node or a schema registry with `arguments`. `configure`
    /// can change the command, for example its environment. The output is appended to `log`. The
    /// folder `data` is removed if the test process ends before the child is stopped.
    pub(crate) fn spawn<A: AsRef<OsStr>>(
        name: &str,
        program: &OsStr,
        arguments: impl IntoIterator<Item = A>,
        log: &Path,
        data: Option<&Path>,
        configure: impl FnOnce(&mut Command),
    ) -> Result<Self, Error> {
        let mut command = local::watched_command(program, log, data)?;
        command.args(arguments);
        configure(&mut command);
        let mut child = command
            .spawn()
            .map_err(Error::io(format!("start {name}")))?;
        Ok(Self {
            name: name.to_owned(),
            watchdog_pipe: child.stdin.take(),
            child,
            status: None,
            cpu_time: CpuTime::default(),
            log: log.to_owned(),
        })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` while the process runs.
    pub(crate) fn status(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            // The kernel forgets this time when the exit status is taken.
            self.cpu_time = CpuTime::read(self.id()).unwrap_or(self.cpu_time);
            self.status = self.child.try_wait().ok().flatten();
            if self.status.is_some() {
                self.release_watchdog();
            }
        }
        self.status
    }

    /// Sends a signal to the process. If the process has ended, nothing happens. For SIGSTOP, this
    /// returns when all threads have stopped: until one of them has handled the signal, the others
    /// still run.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.status().is_none() {
            let number = i32::try_from(self.child.id()).expect("process ids fit an i32");
            // The process may end now, but its id stays valid until `wait` is called.
            let pid = Pid::from_raw(number);
            if signal::kill(pid, signal).is_ok() && signal == Signal::SIGSTOP {
                // With `WNOWAIT`, the exit status stays available.
                let flags = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
                let _ = waitid(Id::Pid(pid), flags);
            }
        }
    }

    /// Kills the process and waits until it has ended. This takes milliseconds, even if it is
    /// frozen.
    ///
    /// # Panics
    /// If the process has crashed. A test with failover would not notice that otherwise.
    pub(crate) fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        if self.status.is_none() {
            self.status = self.child.wait().ok();
        }
        self.release_watchdog();
        let number = self.status.and_then(|status| status.signal());
        if let Some(Ok(crash @ (Signal::SIGSEGV | Signal::SIGBUS | Signal::SIGABRT))) =
            number.map(Signal::try_from)
            && !std::thread::panicking()
        {
            panic!("{}", self.error_with_log(format!("crashed with {crash}")));
        }
    }

    /// Changes a resource limit of the running process, for example `--nofile=100:`.
    ///
    /// # Errors
    /// If `prlimit` (of util-linux) fails.
    pub(crate) fn set_limit(&self, resource_limit: &str) -> Result<(), Error> {
        let mut prlimit = Command::new("prlimit");
        prlimit.args(["--pid", &self.id().to_string(), resource_limit]);
        run_to_success("prlimit", &mut prlimit).map(drop)
    }

    /// Returns an error that says what went wrong with this process and contains the end of its
    /// log.
    pub(crate) fn error_with_log(&self, what: impl std::fmt::Display) -> Error {
        Error::Process {
            what: format!("{}: {what}", self.name),
            tail: tail(&self.log, 25),
            log: self.log.clone(),
        }
    }

    fn release_watchdog(&mut self) {
        if let Some(mut watchdog_pipe) = self.watchdog_pipe.take() {
            let _ = watchdog_pipe.write_all(b"\n");
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
        test_cost::add_process(self.cpu_time);
    }
}

/// Waits until a process has ended. Meanwhile, others can still send it signals.
pub(crate) async fn wait_exit(
    deadline: Duration,
    mut status: impl FnMut() -> Option<ExitStatus>,
) -> Option<ExitStatus> {
    wait::wait_for(deadline, async || status()).await
}

/// Runs a program that must succeed, in the same way as [`run_command`]. `name` is used in errors.
pub fn run_to_success(name: &str, command: &mut Command) -> Result<String, Error> {
    Ok(local::run_to_success(name, command)?)
}
