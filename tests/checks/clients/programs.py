"""Scenarios for the examples, the loop of the quick start, the generated clients, and a web page."""

import hashlib
import json
import os
import re
import select
import signal
import subprocess
import sys
import threading

import live
from chromium import Browser
from live import ROOT

EXAMPLES = ROOT / "examples"
# More than a pipe holds.
ORDERS = [{"value": {"number": number, "padding": "x" * 300}} for number in range(600)]
BAD_JOB = {"key": "bad", "value": "not an object"}
API_KEY = "key-of-the-generated-client"
ACCESS_RULES = f"""
[principal.generated]
keys = ["sha256:{hashlib.sha256(API_KEY.encode()).hexdigest()}"]
roles = ["everything"]

[role.everything]
read = ["*"]
write = ["*"]
groups = ["*"]
manage_queues = ["*"]
"""


def numbers_in(text):
    return set(listed_numbers(text))


def listed_numbers(text):
    return [int(number) for number in re.findall(r"number\W+(\d+)", text)]


def library_examples(stage):
    """The programs use the nodes directly, and share the topics `orders` and `events`."""
    language = stage.library
    env = {"SLUICE_URL": ",".join(node.url for node in stage.nodes)}

    def start(name):
        command = (
            [sys.executable, EXAMPLES / f"python/{name}.py"]
            if language == "python"
            else ["node", stage.folder / f"{name}.mjs"]
        )
        lines = len(command[1].read_text().splitlines())
        stage.expect(f"{name} has at most ten lines", lines <= 10, True)
        return stage.start(command, env)

    queue = f"example-{language}-jobs"
    stage.ask("PUT", f"/api/queues/{queue}", {"topics": ["events"], "max_deliveries": 4})
    consumer, worker = start("consumer"), start("worker")
    consumer.wait("it has committed", lambda: stage.committed("orders", f"example-{language}") >= len(ORDERS))
    worker.wait("the bad job is a dead letter", lambda: stage.is_done(queue, 1))
    stage.kill_nodes()
    start("producer").finish()
    stage.write([{"value": {"number": 1000, "for": language}}], "orders")
    consumer.wait("it reads on", lambda: re.search(f"for\\W+{language}", consumer.output()))
    keys = {record["key"] for record in stage.read("events")}
    stage.expect("written keys", {f"{language}-{number}" for number in range(10)} - keys, set())
    worker.wait("all jobs are done", lambda: numbers_in(worker.output()) == set(range(10)) and stage.is_done(queue, 1))


def testing_example(stage):
    """It starts a node of its own."""
    command = {
        "python": [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider", EXAMPLES / "testing"],
        "node": ["node", "--test", stage.folder / "welcome.test.mjs"],
    }[stage.library]
    stage.start(command, {"SLUICE": str(stage.harness.program("sluice"))}).finish()


def plain_consumer(stage):
    """Its work is slow because nobody reads what it prints, until it has renewed its session."""
    topic, proxy = stage.write(ORDERS), stage.proxy({"consume": ["lose"]})
    if stage.library == "quick-start":
        source = re.search(r"```python\n(.*?)```", (ROOT / "docs/start/quick-start.md").read_text(), re.DOTALL)[1]
        source = source.replace("http://localhost:8080", proxy.url).replace('"orders"', f'"{topic}"')
        command = [sys.executable, "-c", source.replace('"billing"', f'"{topic}"')]
    elif stage.library == "go":
        command = [stage.folder / "sluice-consumer", "--url", proxy.url, "--topics", topic, "--group", topic]
    else:
        command = [EXAMPLES / "curl/consume.sh", proxy.url, topic, topic]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
    stage.cleanup.callback(process.kill)
    stage.wait("it renews its session", lambda: proxy.counts["position"])
    lines = []
    threading.Thread(target=lambda: [lines.append(line) for line in process.stdout], daemon=True).start()
    stage.wait("it has committed", lambda: stage.committed(topic) == len(ORDERS))
    stage.wait("it has printed every record", lambda: len(numbers_in("".join(lines))) == len(ORDERS))
    process.terminate()


def plain_signals(stage):
    """A signal arrives while the work is held up because nobody reads what the program prints."""
    topic, url, is_go = stage.topic, stage.proxy({"commit": ["busy"], "ack": ["lose"]}).url, stage.library == "go"
    jobs = [{"key": str(number % 5), "value": {"number": number, "padding": "x" * 2_000}} for number in range(300)]
    stage.write(jobs)
    if is_go:
        command = [stage.folder / "sluice-consumer", "--url", url, "--topics", topic, "--group", topic, "--id", topic]
    else:
        stage.ask("PUT", f"/api/queues/{topic}", {"topics": [topic], "order": "key", "max_deliveries": 2})
        command = ["java", "-XX:TieredStopAtLevel=1", "-cp", stage.folder, "KeyOrderWorker", url, topic, topic]

    log = stage.folder / f"{topic}.log"
    with log.open("w") as errors:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True)
    stage.cleanup.callback(process.kill)
    stage.wait("it has begun", lambda: select.select([process.stdout], [], [], 0)[0])
    process.terminate()
    stage.wait("it has noticed the signal", lambda: "stopping after" in log.read_text())
    first = listed_numbers(process.stdout.read())
    stage.expect(f"the exit code after\n{log.read_text()}", process.wait(), 0 if is_go else 143)
    stage.expect("it has stopped early", 0 < len(first) < 60, True)

    program = stage.start(command)
    if is_go:
        program.wait("it has committed everything", lambda: stage.committed(topic) == len(jobs))
    else:
        stage.write([BAD_JOB])
        program.wait("only the bad job is a dead letter", lambda: stage.is_done(topic, 1))
    program.stop(signal.SIGINT, code=0 if is_go else 130)
    by_key = sorted(first + listed_numbers(program.output()), key=lambda number: number % 5)
    stage.expect("records of both runs", by_key, sorted(range(len(jobs)), key=lambda number: number % 5))


def script_consumer(stage):
    """It has no timer, and its work is slow because what it prints is read slowly."""
    topic = stage.write([{"value": {"number": number, "padding": "x" * 2_000}} for number in range(300)])
    proxy = stage.proxy({"consume": ["lose"], "commit": ["busy", "moved"]})
    script = EXAMPLES / {"php": "php/consumer.php", "ruby": "ruby/consumer.rb"}[stage.library]
    command = [stage.library, script, proxy.url, topic, topic, topic]
    env = {"SLUICE_API_KEY": "secret"}

    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=os.environ | env
    )
    stage.cleanup.callback(process.kill)
    lines = []

    def read_a_line():
        lines.append(process.stdout.readline())
        # One commit is a retry, and the others are 5 s apart.
        return stage.committed(topic) > 0 and proxy.counts["commit"] >= 8

    stage.wait("it has worked for longer than a session lasts", read_a_line)
    process.terminate()
    first = listed_numbers("".join(lines) + process.stdout.read())
    stage.expect("the exit code", process.wait(), 0)
    stage.expect("it has stopped early", len(first) < 300, True)
    stage.expect("it has deleted its session", proxy.counts["DELETE"] > 0, True)

    program = stage.start(command, env)
    program.wait("it has committed everything", lambda: stage.committed(topic) == 300)
    stage.expect("records of both runs", sorted(first + listed_numbers(program.output())), list(range(300)))

    stage.kill_nodes()
    stage.ask("DELETE", f"/api/consumers/{topic}")
    program.wait_for("subscribing again")
    not_json = {"value": "/w==", "value_encoding": "base64", "partition": 0}
    stage.write([{"value": {"number": 300}, "partition": 0}, not_json])
    offset = max(record["offset"] for record in stage.read(topic) if record["partition"] == 0)
    exit_code = 255 if stage.library == "php" else 1
    program.finish(exit_code)
    stage.expect("the last record", listed_numbers(program.output())[-1], 300)
    stage.expect(
        "the failure", proxy.last_query["DELETE"], f"failed_topic={topic}&failed_partition=0&failed_offset={offset}"
    )
    again = stage.start(command, env)
    again.finish(exit_code)
    stage.expect("records that come again", listed_numbers(again.output()), [])
    stage.expect("credentials", proxy.tokens, {"Bearer secret"})


def plain_producer_and_worker(stage):
    topic, url = stage.write([BAD_JOB]), stage.proxy({}).url
    if stage.library == "go":
        stage.start([stage.folder / "producer", "--url", url, "--topic", topic, "--count", 9]).finish()
    else:
        script = """seq 0 8 | sed 's/.*/{"number":&}/' | "$@" """
        stage.start(["sh", "-c", script, "-", EXAMPLES / "curl/produce.sh", url, topic]).finish()
    stage.ask("PUT", f"/api/queues/{topic}", {"topics": [topic], "max_deliveries": 2})
    worker = stage.start(
        [stage.folder / "worker" if stage.library == "go" else EXAMPLES / "curl/work.sh", url, topic, topic]
    )
    worker.wait("only the bad job is a dead letter", lambda: stage.is_done(topic, 1))
    stage.expect("jobs", numbers_in(worker.output()), set(range(9)))
    worker.stop(signal.SIGTERM, code=0 if stage.library == "go" else -signal.SIGTERM)


def generated_client(stage):
    command = {
        "python": [sys.executable, ROOT / "tests/checks/clients/generated.py"],
        "typescript": ["node", stage.folder / "generated.js"],
        "go": [stage.folder / "generated-go"],
    }[stage.library]
    stage.start([*command, stage.nodes[0].url, stage.topic]).finish()


def generated_ruby(stage):
    """The document depends on whether its node has access rules. With either, the client must send its token."""
    stage.kill_nodes()  # The generator would take the CPU from the slow work of other scenarios.
    source = stage.node_with_rules if stage.library == "with-rules" else stage.nodes[0]
    document = stage.folder / f"{stage.topic}.json"
    document.write_text(json.dumps(live.call("GET", f"{source.url}/openapi.json")))
    client = stage.folder / stage.topic
    options = ["--generator-name", "ruby", "--input-spec", document, "--output", client]
    options += ["--global-property", "apiTests=false,modelTests=false,apiDocs=false,modelDocs=false"]
    stage.start(["openapi-generator-cli", "generate", *options], {"JAVA_OPTS": "-XX:TieredStopAtLevel=1"}).finish()
    script = ROOT / "tests/checks/clients/generated.rb"
    stage.start(["ruby", "-I", client / "lib", script, stage.node_with_rules.url, stage.topic, API_KEY]).finish()


def web_page(stage):
    """The TypeScript library in Chromium, from another origin."""
    stage.kill_nodes()  # Chromium would take the CPU from the slow work of other scenarios.
    browser = Browser(live.needs("chromium", "chromium"), stage.folder, stage.page)
    try:
        seen = browser.run(
            """(async (url, topic) => {
            const { Client } = await import("/dist/index.js");
            const client = new Client(url, { token: "secret" }), seen = [];
            await client.produce(topic, [{ key: "a", value: { n: 1 } }]);
            for await (const record of client.stream(topic, { from: "earliest", until: "end" })) seen.push(record.value);
            for await (const record of client.records(topic, { group: topic, auto_offset_reset: "earliest" })) {
                return [...seen, record.key];
            }
        })"""
            + f"('{stage.nodes[0].url}', '{stage.topic}')"
        )
    finally:
        browser.stop()
    stage.expect("records", seen, [{"n": 1}, "a"])


ALL = [
    (scenario, name)
    for scenario, names in [
        (script_consumer, ["php", "ruby"]),
        (library_examples, ["python", "node"]),
        (testing_example, ["python", "node"]),
        (plain_consumer, ["go", "curl", "quick-start"]),
        (plain_signals, ["go", "java"]),
        (plain_producer_and_worker, ["go", "curl"]),
        (generated_client, ["python", "typescript", "go"]),
        (generated_ruby, ["with-rules", "without-rules"]),
        (web_page, ["typescript"]),
    ]
    for name in names
]
