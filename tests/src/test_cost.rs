//! Records the CPU time of each test, because its duration is mostly time in which it has waited.
//!
//! A test pays for its own thread, and for the nodes, brokers and schema registries that end on
//! this thread. Shared ones outlive all tests, so no test pays for them. At its end, each test adds
//! a line to `target/test-runs/<test program>.costs`, which `make test-costs` sorts.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::LazyLock;
use std::thread;

use crate::cpu_time::CpuTime;
use crate::{run_dir, workspace};

thread_local! {
    // Each test has a thread of its own, so this is dropped when the test ends.
    static COST: Option<TestCost> = current_test().map(|test| TestCost {
        test,
        process_seconds: Cell::new(0.0),
    });
}

struct TestCost {
    test: String,
    process_seconds: Cell<f64>,
}

/// Returns the path of the test to which the calling thread belongs, if it is the thread of a test.
pub(crate) fn current_test() -> Option<String> {
    let thread = thread::current();
    let name = thread.name()?;
    name.contains("::").then(|| name.to_owned())
}

/// Gives the calling test a line in the file, even if it starts no process.
pub(crate) fn record_test() {
    add_process(CpuTime::default());
}

/// Adds the CPU time of a process that has ended to the cost of the calling test.
pub(crate) fn add_process(used: CpuTime) {
    COST.with(|cost| {
        if let Some(cost) = cost {
            cost.process_seconds.update(|sum| sum + used.seconds());
        }
    });
}

impl Drop for TestCost {
    fn drop(&mut self) {
        static FILE: LazyLock<io::Result<File>> = LazyLock::new(create_file);
        let thread_seconds = CpuTime::read("thread-self").unwrap_or_default().seconds();
        let seconds = thread_seconds + self.process_seconds.get();
        let line = format!("{seconds:7.2} s  {}\n", self.test);
        // A panic here would abort all tests.
        if let Ok(mut file) = FILE.as_ref() {
            let _ = file.write_all(line.as_bytes());
        }
    }
}

/// Opens the file, and removes the lines of the previous run.
fn create_file() -> io::Result<File> {
    let folder = run_dir::parent_folder();
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{}.costs", workspace::binary_name()));
    // If two runs overlap, appending keeps their lines whole.
    let file = File::options().create(true).append(true).open(path)?;
    file.set_len(0)?;
    Ok(file)
}
