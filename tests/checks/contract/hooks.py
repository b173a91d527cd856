"""Tells schemathesis what it cannot learn from the description of the API. `st run` loads this file for
tests/checks/check-contract, which reads the notes about each response from the file SLUICE_CONTRACT_NOTES."""

import itertools
import json
import os
import re
import time
import uuid

import requests
import schemathesis
from schemathesis.core.failures import AcceptedNegativeData, ServerError
from schemathesis.core.parameters import ParameterLocation
from schemathesis.openapi.checks import RejectedPositiveData

# In milliseconds. With less, requests are refused because of the time and not because of their content.
TIMEOUT, SHORTEST = "x-request-timeout-ms", 20_000

# The longest wait that polls may request, and the longest that they get here, in milliseconds. A poll
# without a body may take `BARE_POLL`. Otherwise, the check would wait most of the time.
LONGEST_WAIT, WAIT, BARE_POLL = 300_000, 500, 5_000

# The session in the examples of the description. It is kept alive, so that the examples have an effect.
SESSION = {
    "consumer_id": "demo-1",
    "group_id": "of-the-examples",
    "topics": ["orders"],
    "auto_offset_reset": "earliest",
    "session_timeout_ms": 3_600_000,
}

NUMBERS = itertools.count()

# The ends of the paths that take the position of a message, or a key.
MESSAGE_PATHS = ("/cancel", "{queue}/messages", "/messages/run", "/messages/take-back", "/messages/reject")
SELECTOR_PATHS = (*MESSAGE_PATHS, "/redrive", "/discard", "/replay", "/dead-letters", "/dead-letters/reasons")
POSITION_FIELDS = {"topic", "partition", "offset", "until_offset", "timestamp"}
CONDITION_FIELDS = {"key", "key_base64", "tenant", "state", "reason", "kind", "from", "until"}
SELECTOR_FIELDS = POSITION_FIELDS | CONDITION_FIELDS | {"all", "after"}

# The members of a request for a reply whose valid values depend on other fields.
DEPENDENT_FIELDS = {"key_schema", "value_schema", "key_message_type", "value_message_type", "headers"}

# Refusals of requests that the description allows, with their reasons.
REFUSALS = {
    "schema_registry_not_configured": "these nodes have no schema registry",
    "invalid_record": "the formats in the query define what a record must be",
    "invalid_base64": "the formats in the query define what a record must be",
    "out_of_sequence": "only the writer's next number is allowed",
    "idempotency_key_reused": "an earlier case may have used the key",
    "precondition_failed": "an etag cannot be invented",
    "no_committed_offset": "the group has committed nothing",
}

# Fields with values that the description allows, and why they are refused.
REFUSED_FIELDS = {
    "ack": "a receipt cannot be invented",
    "receipts": "a receipt cannot be invented",
    "reasons": "it must be as long as receipts",
    "delays_ms": "it must be as long as receipts",
    "array_pointer": "it needs split=array",
    "key_header": "it excludes other parameters",
    "key_pointer": "it excludes other parameters",
    "id_pointer": "it excludes id_header",
    "if-match": "it must be an entity tag",
    "if-none-match": "it must be an entity tag",
    "idempotency-key": "its quotes must be balanced, and it excludes async and writer",
    "cursor": "a cursor cannot be invented",
    "commit": "it needs a cursor, which cannot be invented",
    "dead_letter_topic": "it depends on the topics",
    "last": "it excludes other parameters",
    "max_backoff_ms": "it must be at least backoff_ms",
    "backoff_ms": "it must be at most max_backoff_ms",
    "tenant_max_in_flight": "it needs tenant_header",
    "tenant_rate_per_second": "it needs tenant_header",
    "offsets": "the numbers are limited, and it needs a single topic",
    "partitions": "the numbers are limited",
    "push.secret": "these nodes have no secrets",
    "push.url": "the operator lists the allowed URLs",
    "queue": "only a queue with push can be paused",
    "from": "a time cannot be described by a pattern, and partitions must be in offsets",
    "min_from": "its partitions must be in offsets",
    "until": "a time cannot be described by a pattern, and it must be after from",
    "after": "a cursor cannot be invented",
    "start": "it must name offsets that exist, for topics that are new to the queue",
    "start.timestamp": "a time cannot be described by a pattern",
    "timestamp": "a number that seems to have another unit is refused",
    "dead_before": "a number that seems to have another unit is refused",
    "start.group": "it must be a consumer group",
    "id": "an earlier replay may have it",
    "to": "a time cannot be described by a pattern, and it excludes offset",
    "failed_topic": "it needs the other two parameters, and must be the name of a topic",
    "failed_partition": "it needs the other two parameters",
    "failed_offset": "it needs the other two parameters",
    "register_key_schema": "it depends on the format in the query",
    "register_value_schema": "it depends on the format in the query",
    "topics": "either it or topic_pattern is required",
    "topic_pattern": "it must be a regular expression, and excludes topics",
    "reply_topic": "it must differ from the request's topic",
    "reply_topic_header": "it must differ from correlation_header",
    "validationToken": "it excludes a body, and markup",
    "version": "an id has no version",
    "subject": "it must not look like an id",
    "references": "their subjects must be segments of a path",
    "filter": "its limits count all its parameters together",
    "request": "the other errors are not listed, because there are too many",
}


@schemathesis.hook
def before_call(context, case, kwargs):
    give_time(case)
    shorten_wait(case)
    if case.path.endswith("/stream"):
        kwargs["hooks"] = {"response": close_stream}
        if case.query and case.query.get("after"):
            case.query.pop("after")
    wait = (case.query or {}).get("timeout_ms")
    if case.path.endswith(("/records", "/request", "/reply")) and is_time(wait) and WAIT < int(wait) <= LONGEST_WAIT:
        case.query["timeout_ms"] = WAIT
    if case.path.endswith(("/request", "/reply")) and case.query and wait is None:
        case.query["timeout_ms"] = WAIT
    if case.path.endswith("/ingest") and case.method.upper() == "GET":
        case.query = {**(case.query or {}), "allow_get": "true"}
    # A schema needs its format, and a cursor cannot be invented. A description cannot
    # express this, and such a request would be refused whatever else it contains.
    for part in ("key", "value"):
        if case.query and case.query.get(f"{part}_format") not in ("avro", "protobuf", "json_schema"):
            case.query.pop(f"{part}_schema", None)
        if case.query and case.query.get(f"{part}_format") != "protobuf":
            case.query.pop(f"{part}_message_type", None)
    if isinstance(case.body, dict):
        # A transaction requires its cursor.
        invented = () if case.path.endswith("/transaction") else ("after", "cursor")
        case.body = {
            name: value
            for name, value in case.body.items()
            if not (name in invented and isinstance(value, str) and value)
        }
        if case.body.get("consumer_id") == SESSION["consumer_id"]:
            # This session exists, with another specification.
            case.body = {**case.body, "consumer_id": None}
    if isinstance(case.body, dict) and isinstance(group := case.body.get("group_id"), str) and 0 < len(group) <= 240:
        # Sessions of one group wait for each other, so each gets its own. An invalid group id stays invalid.
        case.body = {**case.body, "group_id": f"{group}.{next(NUMBERS)}"}
    base, phase = os.environ["SLUICE_CONTRACT_CLIENT_URL"], case.meta and case.meta.phase.name
    if phase == "examples" and "requestId" in (case.path_parameters or {}):
        accepted = requests.post(
            f"{base}/api/topics/events/produce?async=true", json={"records": [{"value": 1}]}, timeout=40
        )
        case.path_parameters = {"requestId": accepted.json()["requestId"]}
    if phase == "examples" and case.path.endswith("/request"):
        case.path_parameters = {"topic": "events"}
        case.query = {"reply_topic": "orders", "timeout_ms": 0}
    if phase == "examples" and case.path.endswith("/reply"):
        cursor = requests.get(f"{base}/api/topics/orders/records", timeout=40).json()["cursor"]
        case.path_parameters = {"topic": "orders"}
        case.query = {"correlation_id": "1", "after": cursor, "timeout_ms": 0}
    if phase == "examples" and case.path.endswith("/receive") and isinstance(case.body, dict):
        # An earlier example may have deleted the queue, which only a PUT brings back.
        url = f"{base}/api/queues/{case.path_parameters['queue']}"
        if requests.get(url, timeout=40).status_code == 404:
            requests.put(url, json={name: case.body.get(name) for name in ("topics", "order")}, timeout=40)
    if phase == "examples" and case.path.endswith(("/pause", "/resume")):
        queue = {"topics": ["events"], "start": "latest", "push": {"url": "http://127.0.0.1:1/"}}
        requests.put(f"{base}/api/queues/pushed", json=queue, timeout=40).raise_for_status()
        case.path_parameters = {"queue": "pushed"}
    if phase == "examples" and case.path.endswith(("/redrive", "/discard")):
        case.path_parameters, case.body = {"queue": "rejecting"}, dead_letter(base, "rejecting")
    if phase == "examples" and case.path.endswith((*MESSAGE_PATHS, "/replay", "/replays")):
        requests.put(f"{base}/api/queues/cancelling", json={"topics": ["orders"]}, timeout=40).raise_for_status()
        case.path_parameters = {"queue": "cancelling"}
    if phase == "examples" and case.path.endswith("{queue}/move"):
        # The cases of the client port may have deleted the queue of the examples.
        queue = {"topics": ["orders"], "start": "latest"}
        requests.put(f"{base}/api/queues/moving", json=queue, timeout=40).raise_for_status()
        case.path_parameters = {"queue": "moving"}
    if phase == "examples" and case.path.endswith("/hand-over"):
        # The name cannot be used again.
        name = f"leaving-{uuid.uuid4()}"
        queue = {"topics": ["orders"], "start": "latest"}
        requests.put(f"{base}/api/queues/{name}", json=queue, timeout=40).raise_for_status()
        case.path_parameters = {"queue": name}
    if case.path.endswith("/hand-over") and (case.path_parameters or {}).get("queue") == "thumbnails":
        # Other cases need the queue of the examples.
        case.path_parameters = {"queue": "missing"}
    if phase == "examples" and case.path.endswith("{queue}/messages"):
        case.query = {"key": "4711"}
    if phase == "examples" and case.path.endswith("/replays/{replay}"):
        queue, replay = f"{base}/api/queues/replaying", {"from": "earliest", "until": "latest", "id": "stopped"}
        requests.put(queue, json={"topics": ["orders"]}, timeout=40).raise_for_status()
        requests.post(f"{queue}/replay", json=replay, timeout=40).raise_for_status()
        case.path_parameters = {"queue": "replaying", "replay": "stopped"}
    if phase == "examples" and case.path.endswith(("/dead-letters", "/dead-letters/reasons")):
        dead_letter(base, "rejecting")
        case.path_parameters = {"queue": "rejecting"}
        # The example has only a part of a position.
        case.query = {"limit": 10}
    if phase == "examples" and case.path == "/api/groups/{group}/reset-offsets":
        case.path_parameters = {"group": "reset"}
        if case.method.upper() == "GET":
            case.query = {"topic": "orders", "to": "latest", "create": "true"}
        else:
            case.body = {"offsets": {"orders": {"0": 0}}, "create": True}
    if phase == "examples" and case.path == "/api/groups/{group}" and case.method.upper() == "DELETE":
        offsets = {"offsets": {"orders": {"0": 0}}, "create": True}
        admin = os.environ["SLUICE_CONTRACT_ADMIN_URL"]
        requests.post(f"{admin}/api/groups/deleted/reset-offsets", json=offsets, timeout=40).raise_for_status()
        case.path_parameters = {"group": "deleted"}
    # Stateful cases delete the session and check that it no longer exists.
    if (case.path_parameters or {}).get("id") == SESSION["consumer_id"] and phase != "stateful":
        session = f"{base}/api/consumers/{SESSION['consumer_id']}"
        while (
            subscribed := requests.post(f"{base}/api/consumers/subscribe", json=SESSION, timeout=40)
        ).status_code == 409:
            # An earlier case has changed its topics.
            requests.delete(session, timeout=40).raise_for_status()
        subscribed.raise_for_status()
        if case.path.endswith("/transaction") and isinstance(case.body, dict) and case.body.get("cursor") == "…":
            # The example gets the cursor of a response with records.
            requests.post(f"{session}/seek", json={"topic": "orders", "offset": "earliest"}, timeout=40)
            polled = requests.post(f"{session}/consume", json={"max_records": 1}, timeout=40)
            case.body = {**case.body, "cursor": polled.json().get("cursor", "…")}


def dead_letter(base, name):
    """Returns a selector for a dead letter of this queue. Creates both if they do not exist."""
    queue = f"{base}/api/queues/{name}"
    requests.put(queue, json={"topics": ["events"], "start": "earliest"}, timeout=40).raise_for_status()
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        letters = requests.get(f"{base}/messages/{name}.dead-letters", timeout=40)
        if letters.ok and letters.json():
            return {"all": True}
        received = requests.post(f"{queue}/receive", json={"max_records": 1, "timeout_ms": WAIT}, timeout=40)
        for message in received.json().get("messages", []):
            requests.post(f"{queue}/reject", json={"receipts": [message["receipt"]]}, timeout=40)
    raise TimeoutError(f"the queue {name} has no dead letter")


def close_stream(response, **_):
    """A stream has no end, so only its status and its headers are checked."""
    if response.status_code == 200:
        response.close()
        response._content = b""


def give_time(case):
    headers = case.headers or {}
    asked = next((value for name, value in headers.items() if name.lower() == TIMEOUT), None)
    if asked is not None and not is_time(asked):
        return
    if asked is not None:
        headers = {name: value for name, value in headers.items() if name.lower() != TIMEOUT}
        case.headers = {**headers, TIMEOUT: str(max(int(asked), SHORTEST))}


def shorten_wait(case):
    if not case.path.endswith(("/consume", "/receive")):
        return
    if not isinstance(case.body, dict):
        case.headers = {TIMEOUT: str(BARE_POLL), **(case.headers or {})}
        return
    body = dict(case.body)
    if case.path_parameters:
        # A poll of a session or a queue, which waits long by default.
        body["timeout_ms"] = LONGEST_WAIT if body.get("timeout_ms") is None else body["timeout_ms"]
    asked = body.get("timeout_ms")
    if isinstance(asked, (int, float)) and WAIT < asked <= LONGEST_WAIT:
        body["timeout_ms"] = WAIT
    case.body = body


def is_time(value):
    text = str(value)
    return text.isascii() and text.isdigit() and int(text) > 0


@schemathesis.hook
def after_call(context, case, response):
    note(operation=f"{case.method} {case.path}", status=response.status_code)


@schemathesis.hook
def filter_failure(context, failure, case, response):
    reason = excuse(failure, case, response)
    if reason:
        note(excused=reason)
    return reason is None


def has_another_unit(error):
    """Returns whether a time was refused because it seems to be in seconds, or in less than milliseconds."""
    found = re.search(r"not seconds or microseconds.*, not (\d[\d.e+]*)", error["message"])
    return bool(found) and (1e8 <= float(found[1]) < 1e11 or float(found[1]) >= 1e14)


def excuse(failure, case, response):
    """Returns why a failure is expected, or `None`."""
    if isinstance(failure, ServerError) and response.status_code in (503, 504):
        # The machine may have stopped for a moment. A real error occurs again.
        time.sleep(2)
        with requests.Session() as session:
            again = session.send(response.request, timeout=60)
        if again.status_code < 500:
            return f"{code_of(response)}: did not occur again"
    if isinstance(failure, AcceptedNegativeData):
        others = (ParameterLocation.PATH, ParameterLocation.QUERY, ParameterLocation.BODY)
        times = [value for name, value in (case.headers or {}).items() if name.lower() == TIMEOUT]
        if not any(map(case.meta.is_negative_at, others)) and all(map(is_time, times)):
            return "HTTP servers ignore unknown headers"
    if isinstance(failure, RejectedPositiveData):
        code = code_of(response)
        if case.path.endswith("/ingest") and case.query and code == "malformed_json":
            return f"{code}: pointers and split=array need JSON"
        if code in REFUSALS:
            return f"{code}: {REFUSALS[code]}"
        errors = errors_of(response)
        if errors and has_c1_control(response.request):
            errors = [error for error in errors if "control characters" not in error["message"]]
            if not errors:
                return f"{code}: a portable pattern cannot exclude the control characters above ASCII"
        if errors:
            errors = [error for error in errors if error["message"] != "can be true only if the value is null"]
            if not errors:
                return f"{code}: a tombstone excludes a value"
        if errors:
            errors = [error for error in errors if not has_another_unit(error)]
            if not errors:
                return f"{code}: {REFUSED_FIELDS['timestamp']}"
        if errors:
            errors = [error for error in errors if error["message"] != "is required: for a tombstone, send null"]
            if not errors:
                return f"{code}: a record with a key needs a value or a tombstone"
        if errors and all("id_header names it" in error["message"] for error in errors):
            return f"{code}: id_header needs the header that it names"
        fields = {
            error["field"].partition("[")[0] for error in errors if not error["message"].startswith("must be base64")
        }
        if errors and not fields:
            return f"{code}: other members say which headers are base64"
        if fields == {"body"} and case.path.endswith("/ingest"):
            return f"{code}: split=array needs an array"
        if fields and fields <= SELECTOR_FIELDS and case.path.endswith(SELECTOR_PATHS):
            return f"{code}: it takes a whole position that the queue has, or else a filter"
        if fields and fields <= {"partition", "offset"} and case.path.endswith("/records"):
            return f"{code}: an offset needs its partition, and excludes from"
        if fields and case.path.endswith("/request") and fields - REFUSED_FIELDS.keys() <= DEPENDENT_FIELDS:
            return f"{code}: a schema needs its format, and the node sets two of the headers"
        if fields and fields <= REFUSED_FIELDS.keys():
            return f"{code}: {', '.join(sorted(REFUSED_FIELDS[field] for field in fields))}"
    return None


def has_c1_control(request):
    """Whether its URL or its JSON has one of the characters U+0080 to U+009F."""
    return bool(re.search(r"%C2%[89]|\\u00[89]", f"{request.url} {request.body}"))


def code_of(response):
    try:
        return json.loads(response.content)["code"]
    except ValueError, KeyError, TypeError:
        return None


def errors_of(response):
    try:
        return json.loads(response.content).get("errors", [])
    except ValueError, AttributeError:
        return []


def note(**what):
    with open(os.environ["SLUICE_CONTRACT_NOTES"], "a", encoding="utf-8") as notes:
        notes.write(json.dumps(what) + "\n")
