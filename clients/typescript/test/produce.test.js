import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { newTopic, range, read, readValues, SLUICE_URL, Spy, UNUSED_URL, until } from "./support.js";

const busy = () => Response.json({ type: "urn:sluice:error:overloaded", code: "overloaded" }, { status: 503 });
const codeOf = (call) => call.then(() => "written").catch((error) => error.code);

describe("produce", { concurrency: true }, () => {
  for (const exactly_once of [false, true]) {
    test(`calls share requests, and keep their order after a retry (exactly_once: ${exactly_once})`, async (t) => {
      const topic = await newTopic();
      const spy = new Spy(t);
      spy.intercept = () => (spy.requests.length === 2 ? busy() : undefined);
      const results = await Promise.all(
        range(500).map((value) => spy.client.produce(topic, { value }, { exactly_once })),
      );
      const stored = await read(topic, 500);
      assert.deepEqual(
        stored.map((record) => record.value),
        range(500),
      );
      assert.deepEqual(
        results.map((result) => result.offset),
        stored.map((record) => record.offset),
      );
      assert.equal(spy.mostInFlight, 1);
      assert.ok(spy.requests.length < 50);
    });

    test(`refused calls leave the others in one request (exactly_once: ${exactly_once})`, async (t) => {
      const topic = await newTopic();
      const spy = new Spy(t);
      const records = range(200).map((value) => ({ value, timestamp: value % 4 === 1 ? -1 : undefined }));
      const results = await Promise.allSettled(
        records.map((record) => spy.client.produce(topic, record, { exactly_once })),
      );
      assert.match(results[9].reason.message, /`records\[0\].timestamp`/);
      assert.deepEqual(
        await readValues(topic, 150),
        range(200).filter((value) => value % 4 !== 1),
      );
      assert.deepEqual([...new Set(spy.requests.map(({ body }) => body.records.length))], [1, 199, 149]);
    });

    test(`retry_ms and a signal end calls behind a silent node (exactly_once: ${exactly_once})`, async (t) => {
      const topic = await newTopic();
      const spy = new Spy(t);
      const produce = (value, options) => codeOf(spy.client.produce(topic, { value }, { exactly_once, ...options }));
      let isSilent = true;
      spy.intercept = async () => void (await until("the node responds", () => !isSilent));
      assert.equal(await produce("never sent", { signal: AbortSignal.abort() }), "unreachable");
      assert.equal(await produce("sent", { retry_ms: 100 }), "outcome_unknown");
      assert.equal(await produce("expired", { retry_ms: 100 }), "unreachable");
      assert.equal(await produce("aborted", { signal: AbortSignal.timeout(10) }), "unreachable");
      isSilent = false;
      assert.equal(await produce("last"), "written");
      const sent = spy.requests.flatMap(({ body }) => body.records.map((record) => record.value));
      assert.deepEqual([...new Set(sent)], ["sent", "last"]);
    });

    test(`a bad or large record fails only its own call (exactly_once: ${exactly_once})`, async (t) => {
      const topic = await newTopic();
      const { client } = new Spy(t);
      const records = range(12).map((value) => ({ value }));
      records[3].timestamp = -1;
      records[5].partition = 99;
      records[7].value = "x".repeat(2_000_000);
      const codes = await Promise.all(records.map((record) => codeOf(client.produce(topic, record, { exactly_once }))));
      const expected = { 3: "invalid_field", 5: "partition_not_found", 7: "record_too_large" };
      assert.deepEqual(
        codes,
        range(12).map((index) => expected[index] ?? "written"),
      );
      assert.deepEqual(
        await readValues(topic, 9),
        range(12).filter((index) => !expected[index]),
      );
    });
  }

  for (const partition of ["has no leader", "is silent"]) {
    test(`a partition that ${partition} delays only its keys`, async (t) => {
      const topic = await newTopic();
      const spy = new Spy(t);
      let hasRecovered = false;
      spy.intercept = async ({ body }) => {
        if (hasRecovered || body?.records[0].key !== "stuck") return;
        if (partition === "is silent") await until("it has recovered", () => hasRecovered);
        // A retry can share its request with the other key.
        const write = ({ key, value }) =>
          key === "other" ? new Spy(t).client.produce(topic, { key, value }) : { error: { code: "kafka_unavailable" } };
        return Response.json({ offsets: await Promise.all(body.records.map(write)) });
      };
      const stuck = ["stuck", Buffer.from("stuck")].map((key, index) =>
        spy.client.produce(topic, { key, value: index + 1 }),
      );
      await spy.client.produce(topic, { key: "other", value: 0 });
      hasRecovered = true;
      await Promise.all(stuck);
      assert.deepEqual(await readValues(topic, 3), [0, 1, 2]);
    });
  }

  test("the getters of a record count", async (t) => {
    class Order {
      value = 1;
      get key() {
        return "order-1";
      }
    }
    const topic = await newTopic();
    await new Spy(t).client.produce(topic, new Order());
    assert.equal((await read(topic, 1))[0].key, "order-1");
  });

  test("a lost response fails the calls of its request, and they are not sent again", async (t) => {
    const topic = await newTopic();
    const spy = new Spy(t);
    spy.intercept = ({ body }) => {
      if (body.records.some((record) => record.value === 1)) throw new TypeError("fetch failed");
    };
    const codes = await Promise.all(range(3).map((value) => codeOf(spy.client.produce(topic, { value }))));
    assert.deepEqual(codes, ["written", "outcome_unknown", "outcome_unknown"]);
    await spy.client.produce(topic, { value: 3 });
    assert.deepEqual(await readValues(topic, 2), [0, 3]);
  });

  test("a call that waits behind an outage keeps its own retry_ms", async (t) => {
    const topic = await newTopic();
    const spy = new Spy(t);
    spy.intercept = busy;
    const patient = spy.client.produce(topic, { value: 1 });
    await assert.rejects(spy.client.produce(topic, { value: 2 }, { retry_ms: 0 }), { code: "unreachable" });
    spy.intercept = () => {};
    await patient;
    assert.deepEqual(await readValues(topic, 1), [1]);
  });

  test("calls are refused while 64 MiB are unfinished", async (t) => {
    const { client } = new Spy(t, {}, UNUSED_URL);
    const produce = () => codeOf(client.produce("a", { value: "x".repeat(2 ** 20) }, { retry_ms: 0 }));
    const codes = await Promise.all(range(65).map(produce));
    assert.deepEqual(codes, [...Array(64).fill("unreachable"), "overloaded"]);
    assert.equal(await produce(), "unreachable");
  });

  test("each record has the trace context of its call", async (t) => {
    new NodeTracerProvider().register();
    const topic = await newTopic();
    const spy = new Spy(t);
    const traceOfRequests = [];
    spy.intercept = () => void traceOfRequests.push(trace.getActiveSpan()?.spanContext().traceId);
    const produceInSpan = (headers) =>
      trace.getTracer("test").startActiveSpan("call", async (span) => {
        await spy.client.produce(topic, { value: 1, headers });
        return span.spanContext().traceId;
      });
    const calls = [produceInSpan(), produceInSpan(), produceInSpan({ traceparent: "00-own" })];
    await spy.client.produce(topic, { value: 1 });
    const [first, second] = await Promise.all(calls);
    const stored = (await read(topic, 4)).map((record) => record.headers.traceparent?.split("-")[1]);
    assert.deepEqual(stored, [first, second, "own", undefined]);
    assert.deepEqual([...new Set(traceOfRequests)], [first, undefined]);
  });

  test("every kind of bytes is stored as it is", async (t) => {
    const topic = await newTopic();
    const { buffer } = Uint8Array.of(0, 0, 255, 254);
    const kinds = [buffer.slice(2), new DataView(buffer, 2), new Uint16Array(buffer, 2), Buffer.from([255, 254])];
    await new Spy(t).client.produce(
      topic,
      kinds.map((bytes) => ({ key: bytes, value: bytes, headers: { bytes } })),
    );
    for (const record of await read(topic, kinds.length, { key_format: "binary", value_format: "binary" })) {
      assert.deepEqual([record.key, record.value, record.headers.bytes], Array(3).fill(Uint8Array.of(255, 254)));
    }
  });

  test("a large binary value is read as it was written", async (t) => {
    const topic = await newTopic();
    const value = Uint8Array.from(range(200_001), (index) => index % 251);
    await new Spy(t).client.produce(topic, { value });
    const [record] = await read(topic, 1, { value_format: "binary" });
    assert.deepEqual(record.value, value);
  });

  test("what JSON would change is a TypeError", async (t) => {
    const spy = new Spy(t);
    const lost = [new Map(), new Set(), new Blob([]), Promise.resolve(), new Error(), new Date(NaN), NaN, () => {}];
    const records = [
      ...lost.flatMap((value) => [{ value }, { value: { nested: [value] } }, { key: value, value: 1 }]),
      { key: "a" },
      { topic: "other", value: 1 },
      { key: "a", value: undefined },
      { key: "a", value: { toJSON: () => undefined } },
      { key: "a", value: { toJSON: () => null } },
      { value: [undefined] },
      { value: Array(1) },
      { value: 1, toJSON: () => ({ value: 2 }) },
      { value: { file: Buffer.from("a") } },
      { value: { file: new ArrayBuffer(1) } },
      { value: 1, headers: new Headers({ a: "b" }) },
    ];
    for (const record of records) await assert.rejects(spy.client.produce("a", [{ value: 1 }, record]), TypeError);
    for (const holes of [Array(1), Array(2).fill({ value: 1 }, 1)])
      await assert.rejects(spy.client.produce("a", holes), TypeError);
    assert.deepEqual(spy.requests, []);
  });

  test("null, dates and undefined properties follow JSON", async (t) => {
    const topic = await newTopic();
    const value = { at: new Date(0), absent: undefined };
    await new Spy(t).client.produce(topic, [
      { key: "a", value: null },
      { key: undefined, value },
    ]);
    assert.deepEqual(await readValues(topic, 2), [null, { at: "1970-01-01T00:00:00.000Z" }]);
  });

  test("a write with a key is stored once, however often it is sent", async (t) => {
    const topic = await newTopic();
    const spy = new Spy(t);
    spy.intercept = async ({ body, headers }) => {
      if (spy.requests.length > 1) return;
      const init = { method: "POST", headers, body: JSON.stringify(body) };
      await fetch(`${SLUICE_URL}/api/topics/${topic}/produce?key_format=string`, init);
      throw new Error("the response is lost");
    };
    const key = ' order "1" \\ ';
    const records = (count) => range(count).map((value) => ({ value }));
    const produce = (idempotency_key, count = 2) => spy.client.produce(topic, records(count), { idempotency_key });
    const first = await trace.getTracer("test").startActiveSpan("first attempt", () => produce(key));
    const [repeat, again, other] = await Promise.all([produce(key), produce(key), produce(key.trim())]);
    assert.deepEqual([repeat, again], [first, first]);
    assert.notDeepEqual(other, first);
    await assert.rejects(produce(key, 3), { code: "idempotency_key_reused" });
    assert.deepEqual(await readValues(topic, 4), [0, 1, 0, 1]);
  });

  test("a key that cannot work is refused", async (t) => {
    const { client } = new Spy(t);
    const keys = ["", "ä", "a\n", "a".repeat(256), 7].map((idempotency_key) => ({ idempotency_key }));
    for (const options of [...keys, { idempotency_key: "a", exactly_once: true }]) {
      await assert.rejects(client.produce("a", { value: 1 }, options), { name: "TypeError", message: /idempotency/ });
    }
  });

  test("a login that cannot work is refused", (t) => {
    assert.throws(() => new Spy(t, { user: "alice" }), /both required/);
    assert.throws(() => new Spy(t, { user: "alice", password: "p", token: "t" }), /either/);
    assert.throws(() => new Spy(t, { user: "alice:p", password: "p" }), /no colon/);
  });

  test("a token function that hangs is a temporary error", async (t) => {
    const { client } = new Spy(t, { token: () => new Promise(() => {}), timeout_ms: 1_000 });
    await assert.rejects(client.produce("a", { value: 1 }, { retry_ms: 0 }), /unreachable.*token function/);
  });
});
