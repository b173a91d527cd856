"""A load balancer with faults, for one scenario."""

import collections
import contextlib
import http.client
import http.server
import json
import socket
import threading
import time

RETRY_AFTER = 1
FORWARDED_HEADERS = ["accept", "content-type", "x-request-timeout-ms"]


class Proxy(http.server.ThreadingHTTPServer):
    """Passes each request to the first node that accepts it. `faults` has a list for each kind of request
    (the last part of its path, or DELETE), of which each request uses up one:

    lose   the node gets the request, but the client no response. A 5xx, or no records, does not count
    cut    the client gets the response up to the middle of the line after its second record
    silent the node does not get the request, and the client no response. The connection stays open
    stall  the same after the client has got the first part of the response
    busy   429 with Retry-After
    refuse 422
    moved  409, as for a commit after a rebalance
    half   only every second record is written; the others get `kafka_timeout`
    pass   none"""

    def __init__(self, nodes, faults):
        super().__init__(("127.0.0.1", 0), Handler)
        self.nodes, self.faults = nodes, {kind: list(each) for kind, each in faults.items()}
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.counts, self.not_before, self.too_early, self.tokens = collections.Counter(), {}, [], set()
        # For each kind of request, the seconds that the client has waited on silent connections.
        self.silences = collections.Counter()
        self.last_query = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()


@contextlib.contextmanager
def dropping_packets():
    """Yields a URL at which connecting gets no response: Linux drops SYN while the accept queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield f"http://127.0.0.1:{server.getsockname()[1]}"


class Handler(http.server.BaseHTTPRequestHandler):
    def serve(self):
        proxy = self.server
        kind = "DELETE" if self.command == "DELETE" else self.path.partition("?")[0].rpartition("/")[2]
        proxy.counts[kind] += 1
        proxy.last_query[kind] = self.path.partition("?")[2]
        proxy.tokens.add(self.headers["authorization"])
        if time.monotonic() < proxy.not_before.get(kind, 0):
            proxy.too_early.append(kind)
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        faults = proxy.faults.get(kind, [])
        fault = faults.pop(0) if faults else None
        if fault == "silent":
            return self.stay_silent(kind)
        if fault == "busy":
            proxy.not_before[kind] = time.monotonic() + RETRY_AFTER
            return self.reply(429, {"type": "urn:sluice:error:rate_limited", "code": "rate_limited"})
        if fault == "refuse":
            return self.reply(422, {"type": "urn:sluice:error:schema_not_found", "code": "schema_not_found"})
        if fault == "moved":
            code = "partition_not_assigned"
            return self.reply(409, {"type": f"urn:sluice:error:{code}", "code": code})
        if fault == "half":
            records = json.loads(body)["records"]
            response = self.forward(json.dumps({"records": records[::2]}))
            if response.status != 200:
                faults.insert(0, fault)
                return self.reply(response.status, json.load(response))
            written = iter(json.load(response)["offsets"])
            timeout = {"error": {"code": "kafka_timeout", "detail": "It was not sent."}}
            entries = [timeout if index % 2 else next(written) for index in range(len(records))]
            return self.reply(200, {"failed": len(records) // 2, "offsets": entries})
        # If a node dies, the client's connection breaks too.
        with contextlib.suppress(OSError, http.client.HTTPException), self.forward(body) as response:
            if fault == "lose":
                text = response.read()
                is_empty = b'"records":[]' in text + body.replace(b" ", b"") or b'"messages":[]' in text
                if is_empty or response.status >= 500:
                    faults.insert(0, fault)
                return
            self.send_response(response.status)
            self.send_header("transfer-encoding", "chunked")
            self.send_header("connection", "close")
            self.send_header("retry-after", response.headers["retry-after"] or "0")
            self.end_headers()
            if fault == "cut":
                text = b""
                while text.count(b'"offset"') < 2 and (line := response.readline()):
                    text += line
                return self.send_chunk(text + response.readline()[:20])
            while chunk := response.read1():
                self.send_chunk(chunk)
                if fault == "stall":
                    return self.stay_silent(kind)
            if response.status != 204:
                self.send_chunk(b"")

    do_GET = do_POST = do_DELETE = serve
    protocol_version = "HTTP/1.1"

    def handle(self):
        with contextlib.suppress(OSError):
            self.handle_one_request()

    def forward(self, body):
        headers = {name: self.headers[name] for name in FORWARDED_HEADERS if name in self.headers}
        for node in self.server.nodes:
            connection = http.client.HTTPConnection(node.address, timeout=60)
            with contextlib.suppress(ConnectionRefusedError):
                connection.request(self.command, self.path, body or None, headers)
                return connection.getresponse()
        raise ConnectionRefusedError

    def stay_silent(self, kind):
        began = time.monotonic()
        with contextlib.suppress(OSError):
            self.rfile.read()
        self.server.silences[kind] += time.monotonic() - began

    def send_chunk(self, chunk):
        self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

    def reply(self, status, document):
        text = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("retry-after", str(RETRY_AFTER))
        self.send_header("content-length", str(len(text)))
        self.send_header("connection", "close")
        self.end_headers()
        self.wfile.write(text)

    def log_message(self, *_):
        pass
