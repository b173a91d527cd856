//! Follows the guide "Run Sluice for many teams" in bash, with its commands as they are printed.
//!
//! A block of the kind `sh` must succeed. In one of the kind `console`, each command must print the lines
//! below it, in which `…` stands for any text. `tests/checks/check-chart` renders the last section.

use std::path::Path;
use std::process::Stdio;

use reqwest::Method;
use serde_json::json;
use sluice_tests::node_binary::node_binary;
use sluice_tests::{TestKafka, TestNode, TestTokenIssuer, eventually, unique};
use tokio::process::Command;
use tokio::time::timeout;

use super::DEADLINE;

const PAGE: &str = include_str!("../../../docs/operate/teams.md");

/// A block of code on the page.
struct Block<'a> {
    kind: &'a str,
    text: &'a str,
}

fn blocks_under(heading: &str) -> Vec<Block<'static>> {
    let (_, rest) = PAGE.split_once(&format!("\n## {heading}\n")).unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let fenced = section.split("```").skip(1).step_by(2);
    let blocks = Vec::from_iter(fenced.map(|block| {
        let (kind, text) = block.split_once('\n').unwrap();
        Block { kind, text }
    }));
    assert!(!blocks.is_empty(), "{heading} has no commands");
    blocks
}

/// Returns whether the output has the expected lines in this order, whatever the widths of its columns.
fn shows(output: &str, expected: &str) -> bool {
    let single_spaced = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let output = single_spaced(output);
    let mut rest = output.as_str();
    for part in expected.split(['\n', '…']) {
        match rest.split_once(&single_spaced(part)) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    true
}

/// The shell of one person, which keeps its variables and functions from one command to the next.
struct Terminal<'a> {
    folder: &'a Path,
    /// The file with its variables and functions.
    state_file: String,
    /// What to put in place of the names and addresses on the page.
    replacements: Vec<(&'static str, String)>,
    /// Everything that it has printed.
    transcript: String,
}

struct Outcome {
    is_success: bool,
    output: String,
}

impl<'a> Terminal<'a> {
    /// Opens a terminal in which `team` takes the place of the page's team.
    fn open(folder: &'a Path, team: &str) -> Self {
        let state_file = unique("terminal");
        std::fs::write(folder.join(&state_file), "").unwrap();
        Self {
            folder,
            state_file,
            replacements: vec![("shop", team.to_owned())],
            transcript: String::new(),
        }
    }

    fn replace(&mut self, printed: &'static str, actual: String) {
        self.replacements.push((printed, actual));
    }

    /// Uses this node, and the key that `sluice key new` has shown here.
    fn connect(&mut self, node: &TestNode) {
        let mut words = self.transcript.split_whitespace();
        let key = words.find(|word| word.starts_with("sluice_")).unwrap();
        self.replace("=KEY", format!("={key}"));
        self.replace("http://localhost:8080", node.url());
        self.replace("http://localhost:9091", node.admin_url());
    }

    fn adapt(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (printed, actual) in &self.replacements {
            text = text.replace(printed, actual);
        }
        text
    }

    async fn run(&mut self, commands: &str) -> Outcome {
        let state = &self.state_file;
        let commands = self.adapt(commands);
        let script = format!(
            "exec 2>&1\n\
             set -e -o pipefail\n\
             sluice() {{ \"$PROGRAM\" \"$@\"; }}\n\
             source ./{state}\n\
             trap '(export -p; declare -f) >{state}' EXIT\n\
             {commands}"
        );
        let mut bash = Command::new("bash");
        bash.args(["-c", &script])
            .current_dir(self.folder)
            .env("PROGRAM", node_binary().await.unwrap())
            .env("no_proxy", "*")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let ended = timeout(DEADLINE * 2, bash.output()).await;
        let ended = ended.expect(&commands).unwrap();
        let output = String::from_utf8(ended.stdout).unwrap();
        self.transcript += &output;
        Outcome {
            is_success: ended.status.success(),
            output,
        }
    }

    async fn expect_success(&mut self, commands: &str) {
        let Outcome { is_success, output } = self.run(commands).await;
        assert!(is_success, "{commands}\n{output}");
    }

    /// Repeats a command until it prints these lines, because rules and alerts take a few seconds.
    async fn expect_output(&mut self, command: &str, lines: &str) {
        let lines = self.adapt(lines);
        let reason = format!("`{command}` prints\n{lines}");
        eventually(DEADLINE, &reason, async || {
            let output = self.run(command).await.output;
            shows(&output, &lines).then_some(()).ok_or(output)
        })
        .await;
    }

    async fn follow(&mut self, heading: &str) {
        for Block { kind, text } in blocks_under(heading) {
            if kind == "sh" {
                self.expect_success(text).await;
                continue;
            }
            assert_eq!(kind, "console");
            for step in text.strip_prefix("$ ").unwrap().split("\n$ ") {
                let (command, lines) = step.split_once('\n').unwrap();
                self.expect_output(command, lines).await;
            }
        }
    }
}

/// Follows the first section, whose last command runs a node.
async fn start_node(platform: &mut Terminal<'_>) -> TestNode {
    let mut blocks = blocks_under("One role for all teams");
    let serve = blocks.pop().unwrap();
    for block in blocks {
        platform.expect_success(block.text).await;
    }
    let kafka = TestKafka::shared().await;
    let serve = serve.text.replace("kafka:9092", kafka.bootstrap());
    let mut node = TestNode::builder()
        .setup(&format!("cd '{}'", platform.folder.display()))
        // The default, which the builder replaces.
        .env("SLUICE_ADMIN__LATE_COMMIT_WINDOW", "2min")
        .env("SLUICE_METRICS__LAG_INTERVAL", "1s");
    let arguments = serve.strip_prefix("sluice serve ").unwrap();
    for argument in arguments.split_whitespace() {
        node = node.arg(argument);
    }
    node.start().await
}

#[tokio::test]
async fn a_new_team_debugs_its_own_consumer() {
    let folder = tempfile::tempdir().unwrap();
    let shop_name = unique("shop");
    let billing_name = unique("billing");
    let mut platform = Terminal::open(folder.path(), &shop_name);
    let node = start_node(&mut platform).await;
    platform.connect(&node);

    // Another team has a `worker-0` too, which runs all the time.
    let mut billing = Terminal::open(folder.path(), &billing_name);
    let mut shop = Terminal::open(folder.path(), &shop_name);
    for team in [&mut billing, &mut shop] {
        team.follow("Add a team").await;
        team.connect(&node);
    }
    billing.follow("Write and consume").await;
    shop.follow("Write and consume").await;
    shop.follow("Debug a stuck consumer").await;
    let transcript = &shop.transcript;
    assert!(!transcript.contains(&billing_name), "{transcript}");
    billing.expect_success("call consumers/worker-0").await;
    let console = node.client().call(Method::GET, "/console", ()).await;
    console.expect(200);

    shop.replace("billing.invoices", format!("{billing_name}.checkout"));
    shop.follow("What a team cannot see").await;
    platform.follow("See who causes the load").await;

    let issuer = TestTokenIssuer::start().await.unwrap();
    platform.replace("https://id.example.com/realms/main", issuer.url());
    platform.follow("With tokens").await;
    let token = issuer.token(json!({"sub": "alice", "team": shop_name}));
    shop.replace("TOKEN", token);
    let as_alice = "SLUICE_API_KEY=TOKEN sluice groups list";
    shop.expect_output(as_alice, "shop.checkout\n1 of 1 groups")
        .await;
}
