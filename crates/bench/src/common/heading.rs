//! Prints the heading of a benchmark: the machine, the Kafka broker, the versions and the date.

use std::fs;
use std::process::Command;
use std::thread;

use sluice_tests::TestKafka;

/// Prints where, when and with which Kafka a benchmark ran, so that its tables can be compared
/// later.
pub(crate) fn print_heading(name: &str, kafka: &TestKafka) {
    let model = read_field("/proc/cpuinfo", "model name");
    let memory = read_field("/proc/meminfo", "MemTotal");
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: Vec<&str> = load.split_whitespace().take(3).collect();
    let cores = thread::available_parallelism().map_or(0, usize::from);
    let (_, librdkafka) = rdkafka::util::get_rdkafka_version();
    println!("{name}");
    println!(
        "  when     {}",
        command_output("date", &["-u", "+%F %R UTC"])
    );
    println!("  machine  {cores} cores of {model}, {memory}");
    println!("  kernel   {}", command_output("uname", &["-sr"]));
    println!("  load     {} before the run", load.join(" "));
    println!(
        "  commit   {}",
        command_output("git", &["describe", "--always", "--dirty"])
    );
    println!("  client   librdkafka {librdkafka}, on both sides");
    println!(
        "  broker   {} at {}\n",
        broker_origin(kafka),
        kafka.bootstrap()
    );
}

fn broker_origin(kafka: &TestKafka) -> &'static str {
    if kafka.brokers().is_empty() {
        "external"
    } else {
        "started by the harness"
    }
}

fn read_field(file: &str, name: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.split_once(':'));
    value.map_or("?".to_owned(), |(_, value)| value.trim().to_owned())
}

fn command_output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    output.map_or("?".to_owned(), |output| {
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    })
}
