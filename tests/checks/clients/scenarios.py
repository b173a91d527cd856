"""What each client library must do. A scenario gets a `Stage` of its own. While it waits in
`stage.kill_nodes()`, every node is killed once."""

import base64
import collections
import signal
import socket

from clients.proxy import dropping_packets

TWICE = ["lose", "busy"]
# Slow work takes longer than the session or the message would last without the library.
LIFETIME_MS, SLOW_MS = 10_000, 13_000


def jobs(numbers, **value):
    return [{"key": f"key-{number}", "value": {"number": number, **value}} for number in numbers]


def numbers(records):
    return sorted(record["value"]["number"] for record in records)


def from_earliest(stage):
    return {"from" if stage.library == "typescript" else "start": "earliest"}


def in_order(records):
    return [{**record, "partition": 0} for record in records]


def consumer(stage):
    topic = stage.write(jobs(range(29)) + jobs([29], work_ms=SLOW_MS))
    program = stage.call(
        "consume",
        topic,
        {"subscribe": TWICE, "consume": TWICE, "position": ["busy"], "DELETE": ["lose"]},
        group=topic,
        consumer_id=topic,
        auto_offset_reset="earliest",
        session_timeout_ms=LIFETIME_MS,
    )
    program.wait("it has committed", lambda: stage.committed(topic) == 30)
    stage.expect("records after lost responses and slow work", numbers(program.lines()), list(range(30)))

    stage.ask("DELETE", f"/api/consumers/{topic}")
    stage.write(jobs([30]))
    program.wait("it has subscribed again", lambda: len(program.lines()) > 30)
    stage.kill_nodes(jobs(range(31, 230), work_ms=70))
    stage.write(jobs(range(230, 240)))
    program.wait("it has committed everything", lambda: stage.committed(topic) == 240)
    stage.expect("records after kills", set(numbers(program.lines())), set(range(240)))
    program.stop(signal.SIGINT)
    stage.expect("the session after the exit", stage.ask("GET", f"/api/consumers/{topic}", status=404), None)


def fail_at(stage, call, offset, cause="a bad job", **options):
    """Runs a call until it fails at this offset of partition 0, and returns the records that it has handled."""
    topic, id = stage.topic, f"{stage.topic}-{len(stage.programs)}"
    *handled, error = stage.call(
        call, topic, group=topic, consumer_id=id, auto_offset_reset="earliest", **options
    ).finish()
    stage.expect("the error", error, {"failed_at": [topic, 0, offset], "cause": cause})
    named = f"failed_topic={topic}&failed_partition=0&failed_offset={offset}"
    stage.expect("what the node is told", stage.proxies[-1].last_query["DELETE"], named)
    stage.ask("GET", f"/api/consumers/{id}", status=404)
    return handled


def bad_record(stage):
    topic = stage.write(in_order(jobs(range(5)) + jobs([5], fail="raise") + jobs(range(6, 10))))
    program = stage.call(
        "records", topic, {"commit": TWICE}, group=topic, consumer_id=topic, auto_offset_reset="earliest"
    )
    program.finish(code=1)
    stage.expect("the session after the exit", stage.ask("GET", f"/api/consumers/{topic}", status=404), None)
    stage.expect("the log names the record", f"{topic}[0]@5" in program.output(), True)
    stage.expect("what a loop tells the node", stage.proxies[-1].last_query["DELETE"], "")
    again = fail_at(stage, "consume", 5)
    stage.expect("records of the next run", numbers(again), [5])
    refused = stage.call("consume", "missing", group=topic).finish()
    stage.expect("the error for a missing topic", refused, [{"code": "topic_not_found"}])


def bad_input(stage):
    """A transformer meets a record that its handler fails on, and later one whose output is refused."""
    topic, out = stage.topic, f"{stage.topic}-out"
    # Parsing and writing this as JSON would change it.
    text = b'{"number": 17,  "fail": "raise", "id": 9007199254740993}'
    bad = {"key": "bad", "value": base64.b64encode(text).decode(), "value_encoding": "base64", "headers": {"a": "b"}}
    stage.write(in_order(jobs(range(17)) + [bad] + jobs(range(18, 20))))
    stage.write([{**job, "partition": 1} for job in jobs(range(100, 130))])

    def output(count):
        stage.wait("the output is readable", lambda: len(stage.read(out)) >= count)
        return [each for each in stage.read(out) if "sluice-reason" not in each["headers"]]

    handled = numbers(fail_at(stage, "transform", 17, faults={"transaction": ["pass", "lose"]}))
    stage.expect("attempts at the bad record", handled.count(17), 1)
    stage.wait("the records before it are written", lambda: set(range(17)) <= set(numbers(stage.read(out))))

    stage.write(in_order(jobs([20], fail="reject") + jobs([21], is_refused=True) + jobs([22])))
    program = stage.call(
        "transform", topic, {"transaction": ["lose"]}, group=topic, auto_offset_reset="earliest", dead_letter_topic=out
    )
    good = [*range(17), 18, 19, 22, *range(100, 130)]
    stage.expect("output", numbers(output(len(good) + 3)), good)
    program.stop(signal.SIGTERM)
    letters = [each for each in stage.read(out, "&value_format=string") if "sluice-reason" in each["headers"]]
    letters.sort(key=lambda each: each["headers"]["sluice-offset"])
    reasons = [[each["headers"][f"sluice-{name}"] for name in ("offset", "reason")] for each in letters]
    stage.expect("dead letters", reasons, [["17", "failed"], ["20", "rejected"], ["21", "failed"]])
    stage.expect("the copy", [letters[0]["key"], letters[0]["value"]], ["bad", text.decode()])
    [original] = [each for each in stage.read(topic) if each["key"] == "bad"]
    added = {"group": topic, "topic": topic, "partition": 0, "timestamp": original["timestamp"]}
    headers = {"a": "b", **{f"sluice-{name}": str(value) for name, value in added.items()}}
    stage.expect("its headers", {name: letters[0]["headers"].get(name) for name in headers}, headers)
    stage.expect("its detail", "a bad job" in letters[0]["headers"]["sluice-detail"], True)

    stage.write(in_order(jobs(range(23, 30)) + jobs([30], is_refused=True)))
    fail_at(stage, "transform", 30, cause="invalid_r")
    stage.expect("output before a refusal", numbers(output(len(good) + 10)), sorted([*good, *range(23, 30)]))


def pattern(stage):
    """The pattern matches both topics of the scenario. Later, one of them is also the dead letter topic."""
    topic = stage.write(jobs(range(5)))
    out = stage.write(jobs(range(5, 10)), f"{topic}-out")
    options = {"pattern": f"{topic}(-out)?", "group": topic, "auto_offset_reset": "earliest"}
    program = stage.call("consume", topic, **options)
    program.wait("it has committed both topics", lambda: stage.committed(topic) + stage.committed(out, topic) == 10)
    program.stop(signal.SIGTERM)
    stage.expect("records", sorted(numbers(program.lines())), list(range(10)))

    stage.write(jobs([10], fail="raise"))
    *handled, failure = stage.call("transform", topic, dead_letter_topic=out, **options).finish()
    stage.expect("topics of the bad record and its copy", [record["topic"] for record in handled], [topic, out])
    stage.expect("the topic at which the call has ended", failure["failed_at"][0], out)
    stage.expect("copies", numbers(stage.read(out)).count(10), 1)


def silence(stage):
    """With the default timeouts, a session and a message last 30 s. A balancer picks the silent node three times."""
    topic, gate, silent = stage.topic, stage.gate(0), ["silent"] * 3
    stage.write(jobs([0], gate=str(gate)))
    group = {"group": f"{topic}-group", "auto_offset_reset": "earliest"}
    programs = [
        stage.call("consume", topic, {"consume": silent}, **group),
        stage.call("work", topic, {"receive": ["silent"], "extend": silent}, topics=topic),
        stage.call("stream", topic, {"stream": ["stall"]}, key=["key-1", "key-2"], **from_earliest(stage)),
        stage.call("produce", topic, {"transactions": ["silent"]}, records=jobs([1]), exactly_once=True),
    ]
    consumer, worker, _, writer = programs
    with dropping_packets() as dead_url:
        # Without `resend_unknown`, this succeeds only if the library knows that it has not connected.
        command = stage.driver(f"{dead_url},{stage.proxy({}).url}", "produce", topic, {"records": jobs([2])})
        [[written]] = stage.start(command).finish()
    stage.expect("the result after a connect timeout", sorted(written), ["offset", "partition", "timestamp"])
    writer.finish()
    worker.wait("it has extended its message", lambda: stage.proxies[1].counts["extend"] > len(silent))
    gate.touch()
    for program in programs[:3]:
        program.wait("it has all records", lambda each=program: set(numbers(each.lines())) >= {1, 2})
    stage.expect("the session has expired", "subscribing again" in consumer.output(), False)
    waited = sum((proxy.silences for proxy in stage.proxies), collections.Counter())
    limits = {"consume": 18, "receive": 12, "extend": 18, "stream": 24, "transactions": 20}
    stage.expect("waits", {kind: waited[kind] for kind, most in limits.items() if not 0 < waited[kind] < most}, {})


def signals(stage):
    first, second = stage.gate(3), stage.gate(4)
    topic = stage.write(in_order(jobs(range(3)) + jobs([3], gate=str(first)) + jobs([4], gate=str(second)) + jobs([5])))
    options = {"group": topic, "auto_offset_reset": "earliest"}
    program = stage.call("consume", topic, **options)
    program.wait("slow work has committed its progress", lambda: stage.committed(topic) == 3)
    sessions = []
    program.wait("its session is listed", lambda: sessions.extend(stage.sessions(topic)) or sessions)
    [session] = sessions
    host, process, _ = session["consumer_id"].rsplit("-", 2)
    stage.expect("the default id", [host in socket.gethostname(), int(process)], [True, program.process.pid])
    stage.expect("records until the signal", numbers(program.stop_at(first, signal.SIGTERM)), [0, 1, 2, 3])
    stage.ask("GET", f"/api/consumers/{session['consumer_id']}", status=404)

    program = stage.call("consume", topic, **options)
    program.wait_for("waiting at 4")
    stage.wait("a further signal has ended it", lambda: program.send(signal.SIGINT) or program.process.poll())
    stage.expect("records of the next run", program.finish(code=130), [])

    first.unlink()
    program = stage.call("stream", topic, own_handler=True, **from_earliest(stage))
    program.wait_for("waiting at 3")
    program.send(signal.SIGTERM)
    program.wait_for("own handler")
    first.touch()
    stage.expect("records until `stop`", numbers(program.stop_at(second, signal.SIGUSR2)), [0, 1, 2, 3, 4])


def skip(stage):
    gate = stage.gate(1)
    topic = stage.write(in_order(jobs([0]) + jobs([1], gate=str(gate)) + jobs(range(2, 500), work_ms=200, blocks=True)))
    options = {"group": topic, "auto_offset_reset": "earliest"}
    program = stage.call("records", topic, consumer_id=topic, **options)
    program.wait("slow work has committed its progress", lambda: stage.committed(topic) == 1)
    for action in ("seek", "commit"):
        stage.ask("POST", f"/api/consumers/{topic}/{action}", {"offsets": {topic: {"0": 100}}})
    program.stop_at(gate, signal.SIGTERM)

    program = stage.call("consume", topic, **options)
    program.wait("it has a record", program.lines)
    program.stop(signal.SIGTERM)
    stage.expect("the first record after the skip", numbers(program.lines())[0], 100)
    stage.expect("the signal has ended synchronous work within its poll", len(program.lines()) < 400, True)


def batches(stage):
    topic = stage.write(in_order(jobs(range(24)) + jobs([24], fail="raise")))
    options = {"group": topic, "auto_offset_reset": "earliest", "max_records": 10}
    found = [numbers(batch) for batch in stage.call("batches", topic, **options).finish(code=1)]
    stage.expect("records", [number for batch in found for number in batch], list(range(25)))
    stage.expect("the largest batch", max(map(len, found)), 10)
    again = stage.call("batches", topic, **options).finish(code=1)
    stage.expect("the failed batch comes again", numbers(record for batch in again for record in batch), found[-1])

    program = stage.call("batches", topic, group=f"{topic}-idle", session_timeout_ms=LIFETIME_MS, stay=True)
    program.wait("a poll has been empty", lambda: stage.proxies[-1].counts["consume"] > 1)
    program.send(signal.SIGTERM)
    code = 143 if stage.library == "typescript" else -signal.SIGTERM
    stage.expect("batches of empty polls", program.finish(code), [])
    stage.expect("the signal has ended the program last", "the call has returned" in program.output(), True)


def concurrency(stage):
    gate = stage.gate(2)
    topic = stage.write(jobs(range(3), gate=str(gate)))
    program = stage.call("work", topic, topics=topic, concurrency=3)
    for number in range(3):
        program.wait_for(f"waiting at {number}")
    stage.write(jobs(range(3, 10)))
    stage.expect("jobs until the signal", numbers(program.stop_at(gate, signal.SIGINT)), [0, 1, 2])

    program = stage.call("work", topic, concurrency=3)
    program.wait("all jobs are done", lambda: len(program.lines()) >= 7 and stage.is_done(topic, 0))
    deliveries = sorted((line["value"]["number"], line["delivery_count"]) for line in program.lines())
    stage.expect("deliveries of the next run", deliveries, [(number, 1) for number in range(3, 10)])


def key_order(stage):
    """The stage's proxy does not tell the node when a client gives up a request, and some real ones do not either."""
    topic, gate = stage.topic, stage.gate(0)

    def of_key(key, records):
        return [{**record, "key": key} for record in records]

    def deliveries(lines, key):
        return [(line["value"]["number"], line["delivery_count"]) for line in lines if line["key"] == key]

    # At the signal, the worker has long been waiting for more messages.
    stage.write(of_key("slow", jobs([0], work_ms=4_000, gate=str(gate)) + jobs(range(1, 5))))
    stage.write(of_key("failing", jobs([5], failures=2) + jobs([6], fail="reject") + jobs([7])))
    options = {"topics": topic, "order": "key", "concurrency": 4}
    program = stage.call("work", topic, {"ack": ["lose"], "release": ["lose"]}, **options)
    program.wait("the other key is done", lambda: 7 in numbers(program.lines()))
    lines = program.stop_at(gate, signal.SIGTERM)

    reminder = {"key": "slow", "value": {"number": 8}, "delay_ms": 30 * 86_400_000}
    stage.expect("a cancel", stage.call("cancel", topic, records=reminder).finish(), [{"result": "cancelled"}])
    program = stage.call("work", topic, **options)
    program.wait("all jobs are done", lambda: stage.is_done(topic, 1))
    lines += program.lines()
    stage.expect("the failing key", deliveries(lines, "failing"), [(5, 1), (5, 2), (5, 3), (6, 1), (7, 1)])
    stage.expect("the key of the stop", deliveries(lines, "slow"), [(number, 1) for number in range(5)])
    refused = stage.call("work", topic, order="none").finish()
    stage.expect("another order", refused, [{"code": "queue_exists"}])


def hidden_generator(stage):
    topic = stage.write(jobs([0]))
    [result] = stage.call("hidden_generator", topic, topics=[topic]).finish()
    stage.expect("the error", result["mistake"], "the handler must not be a generator")
    program = stage.call("work", topic)
    program.wait("the job comes again", lambda: numbers(program.lines()) == [0])
    program.stop(signal.SIGINT)


def without_server(stage):
    def call(name, **options):
        command = stage.driver(stage.unused_url, name, "a", options)
        [result] = stage.start(command).finish()
        return result

    message = call("fake", records={"number": 1})
    stage.expect("a fake message", [message["key"], message["value"]], ["a", {"number": 1}])
    for text, result in {
        "auto_commit is not an option here": call("consume", group="a", auto_commit=True),
        "the handler must not be a generator": call("generator", group="a"),
        "concurrency must be an integer from 1 to 1000": call("work", concurrency=0),
        "expected a record such as": call("produce", records="text"),
    }.items():
        stage.expect("the error", result["mistake"][: len(text)], text)


def worker(stage):
    topic = stage.write(
        jobs([0], fail="raise") + jobs([1], fail="reject") + jobs([2], work_ms=SLOW_MS) + jobs(range(3, 10))
    )
    stage.write([{"key": "key-bytes", "value": "/wA=", "value_encoding": "base64"}])
    stage.ask("PUT", f"/api/queues/{topic}", {"topics": [topic], "max_deliveries": 5, "backoff_ms": 100})
    faults = {"receive": TWICE, "ack": TWICE, "release": ["lose"], "reject": ["lose"]}
    # The second worker would get the slow job if the first one did not extend it.
    programs = [stage.call("work", topic, faults, topics=[topic], visibility_ms=LIFETIME_MS) for _ in range(2)]

    def handled():
        return numbers(line for program in programs for line in program.lines())

    programs[0].wait("the bad jobs are dead letters", lambda: len(set(handled())) == 10 and stage.is_done(topic, 3))
    stage.expect("jobs that ran once", [number for number in handled() if number], list(range(1, 10)))
    stage.expect("the failing job is retried", handled().count(0) > 1, True)
    stage.kill_nodes(jobs(range(10, 50), work_ms=500))
    programs[0].wait("all jobs are done", lambda: len(set(handled())) == 50 and stage.is_done(topic, 3))
    letters = {letter["key"]: letter["headers"] for letter in stage.read(f"{topic}.dead-letters")}
    reasons = {key: [each["sluice-reason"], "a bad job" in each["sluice-detail"]] for key, each in letters.items()}
    expected = {"key-0": ["max_deliveries", True], "key-1": ["rejected", True], "key-bytes": ["rejected", False]}
    stage.expect("dead letters", reasons, expected)
    for program in programs:
        program.stop(signal.SIGINT)


def producer(stage):
    topic = stage.topic

    def produce(records, faults, **options):
        [results] = stage.call("produce", topic, {"produce": faults}, records=records, **options).finish()
        return [result.get("code") for result in results["failed"]] if "failed" in results else results

    results = produce(jobs(range(8)), ["busy", "half", "half"])
    stored = {record["key"]: [record["partition"], record["offset"]] for record in stage.read(topic)}
    stage.expect(
        "results, by text keys",
        [[result["partition"], result["offset"]] for result in results],
        [stored.get(f"key-{number}") for number in range(8)],
    )
    mixed = jobs([8]) + [{"value": {"number": -1}, "partition": 99}]
    stage.expect("a refused record", produce(mixed, []), [None, "partition_not_found"])
    stage.expect("a lost response", produce(jobs([9, 10]), ["half", "lose"]), [None, "outcome_unknown"])
    one = produce({**jobs([11])[0], "delay_ms": 1_000}, ["lose"], resend_unknown=True)
    stage.expect("the result of one record, with resend_unknown", sorted(one), ["offset", "partition", "timestamp"])
    stored = stage.read(topic)
    stage.expect("stored records", numbers(stored), [*range(12), 11])
    stage.expect(
        "delayed records", numbers(each for each in stored if "sluice-deliver-at" in each["headers"]), [11, 11]
    )


def exactly_once(stage):
    topic, during = stage.topic, stage.gate(0)

    def produce(faults, **options):
        url = stage.proxy({"transactions": faults}).url
        return stage.start(stage.driver(url, "produce", topic, {"exactly_once": True, **options}))

    def write_more():
        during.touch()
        count = len(program.lines())
        program.wait("it has written more", lambda: len(program.lines()) > count + 20)

    # The second call is not a repetition of the first, which has given up.
    unknown, _ = produce(["lose", "refuse"], records=[{"key": "same", "value": 0}], times=2).finish()
    stage.expect("a refusal after a lost response", unknown, {"failed": [{"code": "outcome_unknown"}]})
    others = ["same", "same"]
    # Threads call in no fixed order. In TypeScript, the first call is sent at once, and the second one waits.
    if code := {"asyncio": "rate_limited", "typescript": "unreachable"}.get(stage.library):
        others.append("key-1")
        expired, _ = produce(["busy"], records=jobs([1]), impatient=jobs([2])).finish()
        stage.expect("a call that expires before another one", expired, {"failed": [{"code": code}]})

    program = produce(["lose", "pass", "lose", "lose", "pass", "lose", "busy"], during=str(during))
    stage.kill_nodes(first=write_more)
    write_more()
    during.unlink()
    lines, stored = program.finish(), stage.read_natively(topic)
    stage.expect("errors of the lanes that are not refused", [line for line in lines if "code" in line], [])
    for key in "0123":
        count = sum(line.get("key") == key for line in lines)
        stage.expect(f"lane {key}", [value for each, value in stored if each == key], list(range(count)))
    stage.expect("other records", sorted(key for key, _ in stored if key not in "0123"), sorted(others))


def transform(stage):
    topic = stage.write(jobs(range(19)) + jobs([19], work_ms=SLOW_MS))
    program = stage.call(
        "transform",
        topic,
        {"consume": TWICE, "transaction": TWICE},
        group=topic,
        auto_offset_reset="earliest",
        session_timeout_ms=LIFETIME_MS,
        max_records=10,
    )
    program.wait("it has committed", lambda: stage.committed(topic) == 20)
    stage.kill_nodes(jobs(range(20, 220), work_ms=70))
    program.wait("it has committed everything", lambda: stage.committed(topic) == 220)
    gate = stage.gate(220)
    stage.write(jobs([220], gate=str(gate)))
    program.stop_at(gate, signal.SIGTERM)
    stage.start(program.process.args)  # A program that stops gives up a slow transaction.
    # An open transaction of a killed node hides later records until it is aborted.
    stage.wait("the output is readable", lambda: len(stage.read(f"{topic}-out")) >= 221)
    output = stage.read(f"{topic}-out")
    stage.expect(
        "output",
        sorted((record["value"]["number"], record["key"]) for record in output),
        [(number, f"key-{number}") for number in range(221)],
    )


def copy(stage):
    """`transform` passes on the texts that parsing would change."""
    topic = stage.topic
    values = ["null", None, '{"b": 2.50, "1": [-0, 1e2]}', "0.1234567890123456789"]
    values.append('{"exact":1.000000000000000001,"is_extended":true}')
    records = [{"key": "a", "value": value} for value in values]
    stage.ask("POST", f"/api/topics/{topic}/produce?value_format=string", {"records": records})
    program = stage.call("transform", topic, group=topic, auto_offset_reset="earliest")
    stage.wait("the output is readable", lambda: len(stage.read(f"{topic}-out")) >= len(values))
    program.stop(signal.SIGTERM)
    values[-1] = '{"exact":1.000000000000000001,"is_extended":true,"added":1}'
    stage.expect("output", [record["value"] for record in stage.read(f"{topic}-out", "&value_format=string")], values)


def stream(stage):
    binary = {"bytes": [255, 0]}
    odd = [
        {"key": binary, "value": binary, "headers": {"raw": binary, "text": "a", "none": None}},
        {"key": "a\u2028b", "value": "\u20ac" * 100_000, "headers": {}},
        {"key": "gone", "value": None, "headers": {}},
    ]
    topic = stage.topic
    for record in odd:  # A command line is too short for all of them.
        if len(str(record)) < 1_000:
            stage.call("produce", topic, records=[{**record, "partition": 0}]).finish()
        else:
            stage.write([{**record, "partition": 0}])
    exported = stage.call("stream", topic, {"stream": ["busy", "cut"]}, until="end", **from_earliest(stage)).finish()
    stage.expect("exported records", [{name: line[name] for name in odd[0]} for line in exported], odd)
    stage.expect("values with an error", [bool(line.get("value_error")) for line in exported], [True, False, False])

    stage.write(jobs(range(10)))
    program = stage.call("stream", topic, {"stream": ["cut"]}, after=exported[-1]["cursor"])
    program.wait("it has records", lambda: len(program.lines()) >= 10)
    stage.kill_nodes()
    stage.write(jobs(range(10, 20)))
    program.wait("it has all records", lambda: len(program.lines()) >= 20)
    stage.expect("records", numbers(program.lines()), list(range(20)))
    program.stop(signal.SIGINT)


# The longest first.
ALL = [
    worker,
    silence,
    consumer,
    transform,
    bad_input,
    signals,
    pattern,
    skip,
    batches,
    concurrency,
    key_order,
    producer,
    bad_record,
    stream,
    copy,
    exactly_once,
    hidden_generator,
    without_server,
]
