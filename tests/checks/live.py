"""What the checks have in common. The harness of the tests runs Kafka and the nodes for them, see
tests/src/bin/harness.rs. Everything that is started here is also stopped, whatever happens."""

import argparse
import contextlib
import functools
import http.client
import http.server
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
NAME = Path(sys.argv[0]).name.removeprefix("check-")
# A single node of a check leaves nothing in the state directory of the user.
SINGLE_NODE = {"SLUICE_CLUSTER__IN_MEMORY": "true"}

# A check adds its own options.
parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
parser.add_argument("--sluice", type=Path, help="use this program instead of building it")
parser.add_argument("--harness", type=Path, help="use this program instead of building it")


class Failure(Exception):
    """A check has failed. The text says what is wrong."""


def main(check):
    """Runs `check(harness)`. Everything that it has started is stopped, even if this script is terminated."""
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        with contextlib.ExitStack() as cleanup:
            folder = tempfile.TemporaryDirectory(prefix=f"sluice-{NAME}-", ignore_cleanup_errors=True)
            check(Harness(arguments, Path(cleanup.enter_context(folder)), cleanup))
    except Failure as failure:
        sys.exit(f"{NAME}: {failure}")


class Harness:
    """Starts what one run of a check needs. Only one thread may use it."""

    def __init__(self, arguments, folder, cleanup):
        self.arguments, self.folder, self.cleanup, self.nodes = arguments, folder, cleanup, []

    def program(self, name):
        """Returns the path of `sluice` or `harness`."""
        return (getattr(self.arguments, name) or build() / name).resolve()

    @functools.cached_property
    def process(self):
        env = {**os.environ, "SLUICE_TEST_NODE": str(self.program("sluice"))}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = subprocess.Popen([self.program("harness")], env=env, text=True, **pipes)
        self.cleanup.push(self.end)
        return process

    def end(self, failed, *_):
        if failed:
            self.process.kill()  # This keeps the logs.
            for node in self.nodes:
                say(f"the log {node.log} of {node.name} ends with:\n{tail(node.log, 10)}")
        else:
            self.process.stdin.close()
            if self.process.wait() != 0:
                raise Failure("the harness has failed at its end")

    def call(self, request, **fields):
        print(json.dumps({request: fields}), file=self.process.stdin, flush=True)
        if not (line := self.process.stdout.readline()):
            raise Failure(f"the harness has failed at {request}")
        return json.loads(line)

    def start_cluster(self, topics, kafka_properties=None, brokers=None, **env):
        """Starts Kafka and three nodes, and returns when they are ready. `topics` has the numbers of partitions."""
        say("starting Kafka and three nodes")
        self.start_kafka(topics, kafka_properties, brokers)
        started = self.call("start_cluster", env={"SLUICE_LOG": "info", **env})
        self.nodes += [Node(self, number, description) for number, description in enumerate(started)]

    def start_kafka(self, topics, properties=None, brokers=None):
        self.bootstrap = self.call("start_kafka", topics=topics, properties=properties or {}, brokers=brokers)

    def start_single_node(self, name, **env):
        """Starts a node without peers, after Kafka. Returns its `Process`, with its `url`, when it is ready."""
        address = f"127.0.0.1:{self.call('reserve_port')}"
        command = [self.program("sluice"), "serve", "--kafka", self.bootstrap, "--http", address]
        node = Process(name, command, self.folder, {**SINGLE_NODE, "SLUICE_ADMIN__BIND": "127.0.0.1:0", **env})
        self.cleanup.callback(node.process.kill)
        node.url = f"http://{address}"
        node.wait("it is ready", lambda: get(f"{node.url}/readyz"), 60)
        return node

    def start_node_with_logins(self, passwords, **env):
        """Starts a Kafka with these SCRAM users, and a node that is `admin` and accepts their logins."""
        say("starting Kafka and a node")
        self.bootstrap = self.call("start_kafka_with_logins", users=passwords)
        return self.start_single_node(
            "node",
            SLUICE_ACCESS__KAFKA_LOGINS="true",
            SLUICE_KAFKA__PROPERTIES__SECURITY_PROTOCOL="sasl_plaintext",
            SLUICE_KAFKA__PROPERTIES__SASL_MECHANISMS="SCRAM-SHA-512",
            SLUICE_KAFKA__PROPERTIES__SASL_USERNAME="admin",
            SLUICE_KAFKA__PROPERTIES__SASL_PASSWORD=passwords["admin"],
            **env,
        )

    def install_node_program(self, source):
        """Copies a program into a new project that has the TypeScript library, and returns the copy."""
        project = self.folder / "project"
        project.mkdir()
        (project / "package.json").write_text("{}")
        package = run(["npm", "pack", "--silent", ROOT / "clients/typescript"], cwd=project).strip()
        npm_install(project, project / package)
        return shutil.copy(source, project)

    def start_tls_node(self, name):
        """Does the same with TLS. Its files `certificate` and `key` are self-signed, for 127.0.0.1."""
        certificate = self.folder / f"{name}.crt"
        key = self.folder / f"{name}.key"
        subject = ["-subj", "/CN=sluice", "-addext", "subjectAltName=IP:127.0.0.1"]
        run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", certificate])
        address = f"127.0.0.1:{self.call('reserve_port')}"
        admin = f"127.0.0.1:{self.call('reserve_port')}"
        command = [self.program("sluice"), "serve", "--kafka", self.bootstrap, "--http", address]
        env = {"SLUICE_HTTP__TLS__CERT_FILE": str(certificate), "SLUICE_HTTP__TLS__KEY_FILE": str(key)}
        node = Process(name, command, self.folder, {**SINGLE_NODE, "SLUICE_ADMIN__BIND": admin, **env})
        self.cleanup.callback(node.process.kill)
        node.url = f"https://{address}"
        node.certificate = certificate
        node.key = key
        node.wait("it is ready", lambda: get(f"http://{admin}/readyz"), 60)
        return node

    def start_dev_node(self, **env):
        self.nodes.append(node := Node(self, 0, self.call("start_dev_node", env=env)))
        wait("the node is ready", lambda: get(f"{node.url}/readyz"), seconds=60)
        return node

    def start_program(self, name, command):
        process = Process(name, command, self.folder)
        self.cleanup.callback(process.stop)
        return process

    def serve(self, handler):
        """Runs an HTTP server, and returns its port."""
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.cleanup.callback(server.shutdown)
        return server.server_port

    def serve_files(self, folder):
        """Returns the origin of the files."""
        return f"http://localhost:{self.serve(functools.partial(FileHandler, directory=folder))}"


class FileHandler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class Node:
    """A restart keeps its client port, and changes its admin port."""

    def __init__(self, harness, number, description):
        self.name, self.call = f"sluice-{number}", functools.partial(harness.call, node=number)
        self.url, self.admin_url = description["url"], description["admin_url"]
        self.address, self.log = self.url.removeprefix("http://"), Path(description["folder"], "node.log")

    def is_running(self):
        return self.call("is_running")

    def kill(self):
        self.call("kill")

    def stop(self):
        """Sends SIGTERM, and returns the exit code."""
        return self.call("stop")

    def restart(self):
        """Returns when the node is ready. If it still runs, it is killed first."""
        self.admin_url = self.call("restart")["admin_url"]


class Process:
    """Another program, which runs in the background and writes its output to a file."""

    def __init__(self, name, command, folder, env=None):
        self.name = name
        self.log = folder / f"{name}.log"
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [str(part) for part in command],
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
                env={**os.environ, **(env or {})},
            )

    def output(self):
        return self.log.read_text(errors="replace")

    def tail(self):
        return tail(self.log, 30)

    def check_running(self, awaited):
        if self.process.poll() is not None:
            raise Failure(f"{self.name} ended with {self.process.returncode} before {awaited}\n{self.tail()}")

    def wait(self, what, condition, seconds):
        def alive():
            self.check_running(what)
            return condition()

        wait(f"{self.name}: {what}", alive, seconds)

    def send(self, number):
        self.process.send_signal(number)

    def ended(self, seconds):
        """Waits until the program has ended and returns its exit code."""
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise Failure(f"{self.name} has not ended in {seconds} s\n{self.tail()}") from None

    def stop(self):
        if self.process.poll() is None:
            self.process.terminate()
        try:
            self.process.wait(40)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()


def tail(log, lines):
    return "\n".join(log.read_text(errors="replace").splitlines()[-lines:])


@functools.cache
def build():
    """Builds the programs as the tests do, and returns their folder."""
    command = "cargo build --workspace --locked --bin sluice --bin harness"
    if subprocess.run(command.split(), cwd=ROOT, check=False).returncode != 0:
        raise Failure(f"{command} failed")
    metadata = run(["cargo", "metadata", "--no-deps", "--locked", "--format-version", "1"])
    return Path(json.loads(metadata)["target_directory"], "debug")


def needs(program, package):
    """Returns the path of a program that is in a Debian package."""
    found = shutil.which(program, path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if not found:
        raise Failure(f"{program} is missing: apt-get install {package}")
    return found


def run(command, **options):
    """Runs a program to its end and returns its output. The options are those of `subprocess.run`."""
    command = [str(part) for part in command]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, **{"cwd": ROOT, **options})
    except FileNotFoundError:
        raise Failure(f"{command[0]} is missing: CONTRIBUTING.md says what `make {NAME}` needs") from None
    if done.returncode != 0:
        raise Failure(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def npm_install(folder, *packages):
    run(["npm", "install", "--prefix", folder, "--ignore-scripts", "--no-audit", "--no-fund", *packages])


def wait(what, condition, seconds):
    deadline = time.monotonic() + seconds
    # Most waits for a page end within a few frames, and a check has hundreds of them.
    pause = 0.02
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out after {seconds} s, waiting until {what}")
        time.sleep(pause)
        pause = min(2 * pause, 0.1)


def request(method, url, body=None, headers=None, seconds=40):
    """Returns the status, and the body as JSON or else as text. A broken connection is a `Failure`."""
    content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {**({"Content-Type": "application/json"} if content else {}), **(headers or {})}
    try:
        try:
            response = urllib.request.urlopen(
                urllib.request.Request(url, content, headers, method=method), timeout=seconds
            )
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{method} {url}: {error}") from None
    is_json = response.headers.get_content_type().endswith(("/json", "+json"))
    return response.status, json.loads(text) if text and is_json else text


def call(method, url, *arguments, **options):
    """As `request`, but returns only the body. Another status than 200 is a `Failure`."""
    status, body = request(method, url, *arguments, **options)
    if status != 200:
        raise Failure(f"{method} {url}: {status} {body}")
    return body


def get(url):
    """Returns the body at an address, or `None` if it cannot be read."""
    with contextlib.suppress(Failure):
        return call("GET", url, seconds=5)


def say(message):
    print(f"{NAME}: {message}", flush=True)
