//! Checks that the commands and HTTP requests in the README, the quick start and the guides work as printed.

use reqwest::Method;
use serde_json::json;
use sluice_tests::{ApiClient, ApiResponse, TestNode, TestTopic, unique};

use crate::operations::DEADLINE;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn commands_in(page: &str, heading: &str) -> Vec<String> {
    let page = std::fs::read_to_string(format!("{ROOT}/{page}"));
    commands(&page.expect("the page exists"), heading)
}

/// Returns the commands of the shell blocks under a heading, one per line.
fn commands(page: &str, heading: &str) -> Vec<String> {
    let (_, section) = page.split_once(heading).expect("the heading is there");
    let ends = ["\n## ", "\n### "].map(|heading| section.find(heading));
    let end = ends.into_iter().flatten().min().unwrap_or(section.len());
    let section = &section[..end];
    let blocks = section.split("```sh\n").skip(1);
    let lines = blocks.map(|block| block.split("```").next().unwrap_or_default());
    let joined = lines.collect::<String>().replace("\\\n", " ");
    joined.lines().map(str::to_owned).collect()
}

/// Splits a command into words, as a shell does. Only single quotes are supported.
fn split_words(command: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quoted = false;
    for c in command.chars() {
        match c {
            '\'' => quoted = !quoted,
            ' ' if !quoted => {
                words.push(std::mem::take(&mut word));
            }
            _ => word.push(c),
        }
    }
    assert!(!quoted, "{command}");
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Sends the request of a curl command to another address.
async fn run_curl(client: &ApiClient, command: &str) -> ApiResponse {
    let words = split_words(command);
    let (program, words) = words.split_first().expect("a command has a name");
    assert_eq!(program, "curl", "{command}");
    let mut method = None;
    let mut headers = Vec::new();
    let mut body = None;
    let mut path = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().expect("an option has a value").clone();
        match word.as_str() {
            "-X" => method = Some(value()),
            "-H" => headers.push(value()),
            "-d" => body = Some(value()),
            "--json" => {
                method.get_or_insert_with(|| "POST".to_owned());
                headers.push("Content-Type: application/json".to_owned());
                body = Some(value());
            }
            "--retry" => drop(value()),
            "-N" | "-i" | "--retry-all-errors" => {}
            url => {
                let local = url.strip_prefix("http://localhost:8080");
                path = Some(local.expect("an address of the node").to_owned());
            }
        }
    }
    let method = method.map_or(Method::GET, |method| {
        method.parse().expect("the method is valid")
    });
    let mut request = client.request(method, &path.expect("curl needs an address"));
    for header in headers {
        let (name, value) = header.split_once(": ").expect("a header has a value");
        request = request.header(name, value);
    }
    if let Some(body) = body {
        request = request.body(body);
    }
    client.send(request).await.response()
}

/// Returns the commands under a heading, which must be as many as the test expects.
fn steps<const N: usize>(page: &str, heading: &str) -> [String; N] {
    commands_in(page, heading)
        .try_into()
        .expect("the page has as many steps as this test")
}

/// Starts `sluice dev` with the topic that the pages use.
async fn start_dev() -> TestNode {
    let node = TestNode::builder().subcommand("dev");
    node.arg("--topic").arg("payments:1").start().await
}

/// Runs a command in which `CURSOR` stands for the cursor of an earlier response.
async fn run_after(client: &ApiClient, command: &str, earlier: &ApiResponse) -> ApiResponse {
    let command = command.replace("CURSOR", earlier.str_field("cursor"));
    run_curl(client, &command).await
}

#[tokio::test]
async fn the_readme_reads_the_record_that_it_writes() {
    let [write, receive, acknowledge, follow] = &steps("README.md", "## Queues and streams");
    let node = start_dev().await;
    let client = node.client();
    assert_eq!(run_curl(&client, write).await["offset"], 0);
    let received = run_curl(&client, receive).await;
    let message = &received["messages"][0];
    assert_eq!(message["value"]["total"], 12.5);
    let receipt = message["receipt"].as_str().expect("a receipt is text");
    let acknowledged = run_curl(&client, &acknowledge.replace("RECEIPT", receipt)).await;
    assert_eq!(acknowledged["results"], json!(["confirmed"]));
    let followed = run_curl(&client.ending_streams_at("12.50"), follow).await;
    assert!(followed.text.contains("\ndata: {\"topic\":\"payments\","));
}

#[tokio::test]
async fn the_first_command_of_the_quick_start_shows_records() {
    let [newest] = &steps("docs/start/quick-start.md", "## The first records");
    let node = start_dev().await;
    let newest = run_curl(&node.client(), newest).await;
    let newest = newest.json.as_array().expect("a bare array");
    assert_eq!(newest.len(), 3);
    let times = newest.iter().map(|message| message["timestamp"].as_str());
    assert!(times.is_sorted(), "oldest first");
}

#[tokio::test]
async fn the_one_call_guide_works_as_it_is_printed() {
    let page = "docs/guides/one-call.md";
    let [write, read] = &steps(page, "## Write and read");
    let [newest, topics] = &steps(page, "## Look without consuming");
    let node = start_dev().await;
    let client = node.client();
    assert_eq!(run_curl(&client, write).await["success"], true);
    assert_eq!(run_curl(&client, read).await["count"], 1);
    assert_eq!(run_curl(&client, newest).await.json[0]["key"], "anna");
    assert_eq!(run_curl(&client, topics).await.json[0]["topic"], "events");
}

#[tokio::test]
async fn the_producer_guide_stores_a_repeated_payment_once() {
    let page = "docs/guides/produce.md";
    let [write] = &steps(page, "## Write records");
    let [partly_wrong] = &steps(page, "## Check every result");
    let [with_key] = &steps(page, "## Retry without duplicates");
    let node = start_dev().await;
    let client = node.client();
    assert_eq!(run_curl(&client, write).await["offsets"][1]["offset"], 1);

    let partly_written = run_curl(&client, partly_wrong).await;
    assert_eq!(partly_written.status, 200);
    let error = &partly_written["offsets"][1]["error"];
    assert_eq!(error["code"], "partition_not_found");

    let first = run_curl(&client, with_key).await;
    let repeat = run_curl(&client, with_key).await;
    assert_eq!(repeat.header("idempotent-replayed"), Some("true"));
    assert_eq!(repeat.text, first.text);
    let changed = run_curl(&client, &with_key.replace(":20}", ":21}")).await;
    assert_eq!(changed["code"], "idempotency_key_reused");
}

#[tokio::test]
async fn the_consumer_guide_survives_a_lost_response_and_a_crash() {
    let page = "docs/guides/consume.md";
    let [write, subscribe, poll] = &steps(page, "## The loop");
    let [commit, delete] = &steps(page, "## Stop");
    let node = start_dev().await;
    let client = node.client();
    assert_eq!(run_curl(&client, write).await.status, 200);
    let subscribed = run_curl(&client, subscribe).await;
    let first = run_after(&client, poll, &subscribed).await;
    assert_eq!(first["records"][0]["value"]["total"], 10);
    let second = run_after(&client, poll, &first).await;
    assert_eq!(second["records"][0]["value"]["total"], 20);

    let repeated = run_after(&client, poll, &first).await;
    assert_eq!(repeated["records"], second["records"]);
    let restarted = run_curl(&client, subscribe).await;
    let uncommitted = run_after(&client, poll, &restarted).await;
    assert_eq!(uncommitted["records"], second["records"]);

    let committed = run_after(&client, commit, &uncommitted).await;
    assert_eq!(committed["offsets"], json!({"payments": {"0": 2}}));
    assert_eq!(run_curl(&client, delete).await.status, 204);
}

#[tokio::test]
async fn the_queue_of_the_guide_delivers_a_message() {
    let [receive, acknowledge, describe] = &steps("docs/guides/queues.md", "## A worker over HTTP");
    let topic = TestTopic::create(1).await;
    let queue = unique("queue");
    topic.write(0, 2).await;
    let run = async |command: &str| {
        let command = command.replace("/emails", &format!("/{queue}"));
        let command = command.replace("orders", topic.name());
        run_curl(topic.client(), &command).await
    };
    let received = run(receive).await;
    let messages = received["messages"].as_array().expect("a list");
    assert_eq!(messages.len(), 1);
    let receipt = messages[0]["receipt"].as_str().expect("a receipt is text");
    let acknowledged = run(&acknowledge.replace("RECEIPT", receipt)).await;
    assert_eq!(acknowledged["results"], json!(["confirmed"]));
    assert!(run(describe).await["depth"].is_number());
}

/// Creates the key and the access file of the page on security, starts the nodes with them, and reads.
#[tokio::test]
async fn the_key_of_the_page_on_security_reads_one_topic() {
    let commands = commands_in("docs/operate/security.md", "## A key in two minutes");
    let create = split_words(commands[0].split(" #").next().unwrap());
    let [program, arguments @ .., append, file] = &create[..] else {
        panic!("{commands:#?}");
    };
    assert_eq!((program.as_str(), append.as_str()), ("sluice", ">>"));
    let creating = arguments.iter().skip(1).fold(
        TestNode::builder().subcommand(&arguments[0]),
        |command, argument| command.arg(argument),
    );
    let (status, printed) = creating.run(DEADLINE).await.unwrap();
    assert!(status.success(), "{printed}");
    let key = printed
        .split_whitespace()
        .find(|word| word.starts_with("sluice_"));
    let key = key.expect("the key is shown");
    let lines = &printed[printed.find("[principal.").expect("lines for the file")..];

    let mut written = commands
        .iter()
        .skip_while(|line| !line.ends_with("<<'END'"));
    assert!(written.next().is_some_and(|line| line.contains(file)));
    let role: Vec<&str> = written
        .by_ref()
        .map(String::as_str)
        .take_while(|line| *line != "END")
        .collect();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join(file);
    std::fs::write(&path, format!("{lines}{}", role.join("\n"))).unwrap();
    let dev = written.next().expect("the nodes are started");
    assert_eq!(*dev, format!("sluice dev --access {file}"));
    let node = TestNode::builder()
        .subcommand("dev")
        .arg("--access")
        .arg(&path);
    let node = node.start().await;

    let client = node.client();
    let read = written
        .next()
        .expect("records are read")
        .replace("KEY", key);
    assert_eq!(run_curl(&client, &read).await.status, 200);
    let without_key = read.replace(key, "");
    assert_eq!(run_curl(&client, &without_key).await.status, 401);
    let other_topic = read.replace("/orders", "/events");
    assert_eq!(run_curl(&client, &other_topic).await.status, 403);
    let teams_console = client.call(Method::GET, "/console", ()).await;
    teams_console.expect(200);
}

#[test]
fn a_command_is_read_as_a_shell_does() {
    let page =
        "### Walk\n```sh\ncurl -d '{\"a\": 1}' \\\n  x\n```\ntext\n```sh\ncurl y\n```\n### Next\n";
    let found = commands(page, "### Walk");
    assert_eq!(found.len(), 2, "{found:?}");
    assert_eq!(split_words(&found[0]), ["curl", "-d", "{\"a\": 1}", "x"]);
}
