//! Writes the text that explains how to use the nodes of `sluice dev`.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use super::DevBroker;

/// The text that `sluice dev` prints once the nodes are ready.
pub(super) struct Welcome<'a> {
    /// Where clients connect.
    pub(super) http: SocketAddr,
    /// Where operators connect.
    pub(super) admin: SocketAddr,
    pub(super) broker: &'a DevBroker,
    /// The nodes that run as separate processes.
    pub(super) nodes: &'a [ListedNode],
    /// The access file, if access control is on.
    pub(super) access_file: Option<&'a Path>,
}

/// A node that runs as a process of its own.
pub(super) struct ListedNode {
    pub(super) name: String,
    pub(super) pid: u32,
    /// The HTTP address at which clients reach only this node.
    pub(super) http: SocketAddr,
}

impl fmt::Display for Welcome<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topics: Vec<String> = self
            .broker
            .samples
            .topics()
            .iter()
            .map(|(topic, partitions)| match partitions {
                1 => format!("{topic} (1 partition)"),
                _ => format!("{topic} ({partitions} partitions)"),
            })
            .collect();
        let url = usable_url(self.http);
        let admin = usable_url(self.admin);
        let kind = match &self.broker.real {
            Some(kafka) => format!("Apache Kafka {}", kafka.version()),
            None => "an embedded broker".to_owned(),
        };
        let key = match self.access_file {
            Some(_) => " -H 'Authorization: Bearer KEY'",
            None => "",
        };
        write!(
            f,
            r#"
Sluice is running, with {kind}. Its topics: {topics}.
New records arrive in orders and events all the time. `sluice topics create NAME` adds a topic.

  API      {url}
  Docs     {url}/docs
  Console  {admin}/console
  Admin    {admin}/metrics
  Broker   {broker} (native producers on this machine may use it)

"#,
            topics = topics.join(", "),
            broker = self.broker.address(),
        )?;
        if let Some(first) = self.nodes.first() {
            writeln!(f, "  NODE      PROCESS  ITS OWN ADDRESS")?;
            for ListedNode { name, pid, http } in self.nodes {
                writeln!(f, "  {name:<9} {pid:<8} {}", usable_url(*http))?;
            }
            write!(
                f,
                r#"
Each node serves every request, and a connection to {url} reaches any of them. Kill one:

  kill -9 {pid}

The others take over its sessions, and it starts again after 10 seconds.

"#,
                pid = first.pid,
            )?;
        }
        if let Some(file) = self.access_file {
            write!(
                f,
                r#"Access control is on, with the rules of {file}.
Each request needs an API key: write yours instead of KEY. For the commands below,
its role needs read = ["orders"] and groups = ["demo"].
A key without the right admin can use the teams' console: {url}/console

"#,
                file = file.display(),
            )?;
        }
        write!(
            f,
            r#"Try it in another terminal:

  # see the newest records
  curl{key} '{url}/messages/orders?max_records=3'

  # create a consumer session that starts at the oldest record
  curl{key} {url}/api/consumers/subscribe -H 'Content-Type: application/json' \
    -d '{{"group_id":"demo","topics":["orders"],"consumer_id":"demo-1","value_format":"json",
         "auto_offset_reset":"earliest","session_timeout_ms":600000}}'

  # read the next records; if there are none yet, the request waits
  curl{key} {url}/api/consumers/demo-1/consume -H 'Content-Type: application/json' \
    -d '{{"timeout_ms":5000,"max_records":5}}'

  # commit the delivered records, then delete the session
  curl{key} -X POST {url}/api/consumers/demo-1/commit
  curl{key} -X DELETE {url}/api/consumers/demo-1

"#
        )?;
        match &self.broker.real {
            Some(kafka) => writeln!(
                f,
                "Kafka's data and log are in {}, which is deleted when it stops.",
                kafka.folder().display()
            )?,
            None => writeln!(
                f,
                "This broker is not Apache Kafka, and it forgets everything when it stops.\n\
                 For transactions, add --real-kafka (needs Java and Maven)."
            )?,
        }
        if cfg!(debug_assertions) {
            writeln!(
                f,
                "This build is not optimised. For production and benchmarks, build with --release."
            )?;
        }
        writeln!(f, "\nPress Ctrl-C to stop.\n")
    }
}

/// Returns the URL of an address as other programs on this machine can use it.
pub(super) fn usable_url(address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        format!("http://localhost:{}", address.port())
    } else {
        format!("http://{address}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_names_usable_addresses_and_the_nodes() {
        let broker = DevBroker {
            samples: sluice_kafka::SampleBroker::embedded([]).unwrap(),
            real: None,
        };
        let node = ListedNode {
            name: "sluice-0".to_owned(),
            pid: 4242,
            http: "0.0.0.0:8082".parse().unwrap(),
        };
        let text = |nodes: &[ListedNode]| {
            let welcome = Welcome {
                http: "0.0.0.0:8081".parse().unwrap(),
                admin: "127.0.0.1:9091".parse().unwrap(),
                broker: &broker,
                nodes,
                access_file: nodes.first().map(|_| Path::new("access.toml")),
            };
            welcome.to_string()
        };
        let one = text(&[]);
        for part in [
            "http://localhost:8081/docs",
            "http://127.0.0.1:9091/metrics",
            "orders (3 partitions), events (2 partitions)",
            "\"value_format\":\"json\"",
            "not Apache Kafka",
        ] {
            assert!(one.contains(part), "{one}");
        }
        assert_eq!(one.contains("not optimised"), cfg!(debug_assertions));
        for absent in ["{{", "kill", "Access control", "KEY"] {
            assert!(!one.contains(absent), "{one}");
        }
        let several = text(&[node]);
        for part in [
            "sluice-0  4242     http://localhost:8082",
            "kill -9 4242",
            "the rules of access.toml",
            "console: http://localhost:8081/console",
            "groups = [\"demo\"]",
            "\"group_id\":\"demo\"",
            "curl -H 'Authorization: Bearer KEY' 'http://localhost:8081/messages/orders",
        ] {
            assert!(several.contains(part), "{several}");
        }
    }
}
