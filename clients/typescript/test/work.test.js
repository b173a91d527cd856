import assert from "node:assert/strict";
import { once } from "node:events";
import { hostname } from "node:os";
import { describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { Reject, RetryLater } from "sluice-client";
import { api, checkSigterm, never, newTopic, range, read, Spy, UNUSED_URL, until, untilEmpty } from "./support.js";

/** Creates a topic with these values, and its queue. */
async function newQueue(values, settings) {
  const name = await newTopic(values);
  await api("PUT", `/api/queues/${name}`, { topics: [name], ...settings });
  return name;
}

/** Works until the queue has not even a delayed message. */
async function workAll(spy, queue, handler, options) {
  const stop = new AbortController();
  const working = spy.client.work(queue, handler, { ...options, signal: stop.signal });
  const hasEndedJob = () => spy.acknowledged().length || spy.bodies("release").length;
  await Promise.race([working, until("a job has ended", hasEndedJob).then(() => untilEmpty(queue))]);
  stop.abort();
  await working;
}

/** Returns the `sluice-detail` of the dead letters, by their values. */
async function deadLetterDetails(queue, count) {
  const letters = await read(`${queue}.dead-letters`, count);
  return Object.fromEntries(letters.map(({ value, headers }) => [value, headers["sluice-detail"]]));
}

describe("work", { concurrency: 4 }, () => {
  test("after its budget, a worker finishes its job and returns the others", async (t) => {
    const queue = await newQueue([1], { max_deliveries: 1 });
    await until("the queue has its message", async () => (await api("GET", `/api/queues/${queue}`)).depth === 1);
    const spy = new Spy(t);
    const handled = [];
    const endsAt = performance.now() + 3_000;
    spy.intercept = async ({ kind, body }) => {
      if (kind !== "receive" || !handled.length) return;
      await api("POST", `/api/topics/${queue}/produce`, { records: [{ value: 2 }] });
      const received = await api("POST", `/api/queues/${queue}/receive`, body);
      await until("the budget is used up", () => performance.now() > endsAt + 50);
      return Response.json(received);
    };
    const handle = async ({ value }) => {
      handled.push(value);
      await until("a message is returned", () => spy.bodies("release").length);
    };
    await spy.client.work(queue, handle, { budget_ms: 3_000, concurrency: 2 });
    assert.deepEqual(handled, [1]);
    assert.equal(spy.acknowledged().length, 1);
    await new Spy(t).client.work(queue, ({ value }) => handled.push(value), { until: "empty" });
    assert.deepEqual(handled, [1, 2]);
  });

  test("jobs share acknowledgements and renewals, and at most `concurrency` run", async (t) => {
    const queue = await newQueue(range(1_000));
    const spy = new Spy(t);
    const handled = [];
    let running = 0;
    let mostRunning = 0;
    const renewed = until("200 jobs share a renewal", () =>
      spy.bodies("extend").some((body) => body.receipts.length === 200),
    );
    async function handle({ value }) {
      mostRunning = Math.max(mostRunning, ++running);
      await renewed;
      handled.push(value);
      running--;
    }
    await workAll(spy, queue, handle, { concurrency: 200, visibility_ms: 12_000 });
    assert.deepEqual(
      handled.sort((a, b) => a - b),
      range(1_000),
    );
    assert.equal(mostRunning, 200);
    assert.ok(spy.mostInFlight <= 3);
    assert.ok(spy.bodies("ack").length < 200);
  });

  test("a worker whose acknowledgements fail holds at most twice `concurrency`", async (t) => {
    const queue = await newQueue(range(10));
    const spy = new Spy(t);
    let handled = 0;
    spy.intercept = ({ kind, body }) => {
      if (body.ack) return Response.json({ messages: [], ack_results: body.ack.map(() => "not_confirmed") });
      if (kind === "ack") return Response.json({ results: body.receipts.map(() => "not_confirmed") });
    };
    const working = workAll(spy, queue, () => handled++, { concurrency: 2 });
    await until("it has repeated acknowledgements", () => handled >= 4 && spy.bodies("ack").length > 3);
    assert.equal(handled, 4);
    spy.intercept = () => {};
    await working;
    assert.equal(handled, 10);
  });

  test("what a refused receive has confirmed is not acknowledged again", async (t) => {
    const queue = await newQueue(range(10));
    const spy = new Spy(t);
    const confirmed = [];
    spy.intercept = ({ body }) => {
      if (!body.ack) return;
      confirmed.push(...body.ack);
      spy.client.stop();
      const problem = { type: "urn:sluice:error:node_busy", code: "node_busy" };
      return Response.json({ ...problem, ack_results: body.ack.map(() => "confirmed") }, { status: 429 });
    };
    await spy.client.work(queue, () => {}, { concurrency: 2 });
    const sent = spy.bodies("ack").flatMap((body) => body.receipts);
    assert.ok(confirmed.length > 0 && !confirmed.some((receipt) => sent.includes(receipt)));
  });

  test("`finished` is final, and no reason for a warning", async (t) => {
    const queue = await newQueue([1]);
    const spy = new Spy(t);
    spy.intercept = ({ kind }) => (kind === "ack" ? Response.json({ results: ["finished"] }) : undefined);
    await spy.client.work(queue, () => spy.client.stop());
    assert.equal(spy.bodies("ack").length, 1);
    assert.deepEqual(spy.logged(/not finished/), []);
  });

  test("any failure leaves the delay to the queue, and its reason has the cause", async (t) => {
    const handlers = {
      fetch: () => fetch(UNUSED_URL),
      cancelled: () => setTimeout(0, 0, { signal: AbortSignal.abort("by the handler") }),
      object: () => Promise.reject(Object.assign(Object.create(null), { status: 500 })),
      delay: () => Promise.reject(new RetryLater(-1)),
      hanging: never,
      long: () => Promise.reject(new Error("x".repeat(1_000), { cause: "the disk is full" })),
    };
    const queue = await newQueue(Object.keys(handlers), { max_deliveries: 1 });
    const spy = new Spy(t);
    await workAll(spy, queue, ({ value }) => handlers[value](), { job_timeout_ms: 3_000 });
    const details = await deadLetterDetails(queue, 6);
    assert.match(details.fetch, /fetch failed; caused by .*ECONNREFUSED/);
    assert.match(details.cancelled, /AbortError.*caused by by the handler/);
    assert.equal(details.object, '{"status":500}');
    assert.match(details.delay, /RangeError: delay_ms must be a number from 0/);
    assert.match(details.long, /x; caused by the disk is full$/);
    assert.match(details.hanging, /job_timeout_ms/);
    assert.equal(spy.logged(/the handler has failed/).length, 5);
    assert.equal(spy.logged(/\[0\]@4: .*job_timeout_ms/).length, 1);
    assert.deepEqual(
      spy.bodies("release").filter((body) => body.delays_ms.some((delay) => delay !== null)),
      [],
    );
  });

  test("RetryLater uses no delivery", async (t) => {
    const queue = await newQueue([1], { max_deliveries: 1 });
    const spy = new Spy(t);
    const deliveries = [];
    await workAll(spy, queue, (message) => {
      if (deliveries.push(message.delivery_count) < 3) throw new RetryLater(10.5);
    });
    assert.deepEqual(deliveries, [1, 1, 1]);
    assert.equal(spy.bodies("release")[0].delays_ms[0], 11);
  });

  test("a stop gives up a hanging job after stop_timeout_ms, and uses no delivery", async (t) => {
    const queue = await newQueue([1], { max_deliveries: 1 });
    const spy = new Spy(t);
    let signal;
    function hang(message) {
      signal = message.signal;
      spy.client.stop();
      return never();
    }
    await spy.client.work(queue, hang, { stop_timeout_ms: 100 });
    assert.ok(signal.aborted);
    assert.equal(spy.logged(/\[0\]@0: .*stop_timeout_ms/).length, 1);
    const deliveries = [];
    await workAll(new Spy(t), queue, (message) => deliveries.push(message.delivery_count));
    assert.deepEqual(deliveries, [1]);
  });

  test("a handler is told when its message has expired", async (t) => {
    const queue = await newQueue([1]);
    const spy = new Spy(t);
    spy.intercept = async ({ kind, body }) => {
      if (kind === "extend")
        await api("POST", `/api/queues/${queue}/release`, { receipts: body.receipts, delay_ms: 0 });
    };
    let reason;
    async function handle({ signal }) {
      await once(signal, "abort");
      reason = signal.reason;
      spy.client.stop();
    }
    await spy.client.work(queue, handle, { visibility_ms: 8_000 });
    assert.match(reason.message, /expired/);
    assert.deepEqual(spy.acknowledged(), []);
  });

  const failedRenewals = {
    node_busy: () => Response.json({ code: "node_busy", status: 429 }, { status: 429 }),
    not_confirmed: () => Response.json({ results: ["not_confirmed"] }),
  };
  for (const [code, respond] of Object.entries(failedRenewals)) {
    test(`the backoff of renewals stays short after ${code}`, async (t) => {
      const queue = await newQueue([1]);
      const spy = new Spy(t);
      spy.intercept = ({ kind }) => (kind === "extend" ? respond() : undefined);
      const retries = () => spy.logged(new RegExp(`trying again .*${code}`));
      async function handle() {
        await until("five renewals have failed", () => retries().length >= 5);
        spy.client.stop();
      }
      await spy.client.work(queue, handle, { visibility_ms: 20_000 });
      assert.match(retries()[4], /trying again in (0\.[89]|1\.[012]) s/);
    });
  }

  test("a handler is told when no renewal gets through", async (t) => {
    const queue = await newQueue([1]);
    const spy = new Spy(t);
    spy.intercept = ({ kind }) => (kind === "extend" ? new Response("", { status: 502 }) : undefined);
    async function handle({ signal }) {
      await once(signal, "abort");
      spy.client.stop();
    }
    await spy.client.work(queue, handle, { visibility_ms: 2_000 });
    assert.equal(spy.logged(/no renewal was confirmed/).length, 1);
    assert.deepEqual(spy.acknowledged(), []);
  });

  test("a token function that throws loses neither the worker nor an acknowledgement", async (t) => {
    const queue = await newQueue([1]);
    let failures = 1;
    function token() {
      if (failures-- > 0) throw new Error("the issuer is down");
      return "secret";
    }
    const spy = new Spy(t, { token });
    let runs = 0;
    await workAll(spy, queue, () => {
      runs++;
      failures = 2;
    });
    assert.equal(runs, 1);
    assert.ok(spy.logged(/the token function has failed: Error: the issuer is down/).length >= 2);
  });

  test("a worker continues when the topics of its queue change, and ends when it is deleted", async (t) => {
    const queue = await newTopic(["first"]);
    const other = await newTopic(["other"]);
    const { client } = new Spy(t);
    const handled = [];
    const working = client.work(queue, ({ value }) => handled.push(value), { topics: queue });
    const untilHandled = (value) =>
      Promise.race([working, until(`${value} is handled`, () => handled.includes(value))]);
    await untilHandled("first");
    await api("PUT", `/api/queues/${queue}`, { topics: [other] });
    await untilHandled("other");
    await api("PUT", `/api/queues/${queue}`, { topics: [queue, other] });
    const ended = assert.rejects(working, { code: "queue_not_found" });
    await api("DELETE", `/api/queues/${queue}`);
    await ended;
    assert.deepEqual(handled, ["first", "other"]);
  });

  test("with a backlog, `receive` carries the acknowledgements, and `ack` those of a refused one", async (t) => {
    const queue = await newQueue(range(10));
    const spy = new Spy(t);
    const refused = [];
    spy.intercept = ({ body }) => {
      if (!body?.ack || refused.length) return;
      refused.push(...body.ack);
      return new Response("", { status: 503 });
    };
    const handled = [];
    await spy.client.work(queue, ({ value }) => handled.push(value), { until: "empty" });
    assert.deepEqual(handled, range(10));
    assert.deepEqual(spy.bodies("ack")[0], { receipts: refused });
    assert.equal(spy.bodies("receive").filter((body) => body.ack).length, 10);
  });

  test("failed jobs share requests, and keep their own reasons and delays", async (t) => {
    const queue = await newQueue(range(30), { max_deliveries: 1 });
    const spy = new Spy(t);
    let running = 0;
    const allRunning = until("all jobs run", () => running === 30);
    async function handle({ value }) {
      running++;
      await allRunning;
      const later = new RetryLater(600_000 + value);
      throw [`job ${value}`, new AggregateError([later, new Reject(`job ${value}`)]), later][value % 3];
    }
    await spy.client.work(queue, handle, { concurrency: 30, until: "empty" });
    for (const [value, detail] of Object.entries(await deadLetterDetails(queue, 20)))
      assert.equal(detail, `job ${value}`);
    assert.equal((await api("GET", `/api/queues/${queue}`)).delayed, 10);
    assert.equal(spy.bodies("release")[0].receipts.length, 20);
    assert.equal(spy.bodies("reject")[0].receipts.length, 10);
  });

  for (const limit of ["visibility_ms", "job_timeout_ms"]) {
    test(`a handler that never saw its abort is acknowledged after ${limit}`, async (t) => {
      const queue = await newQueue([1], { backoff_ms: 300_000 });
      const spy = new Spy(t);
      spy.intercept = ({ kind }) => (kind === "extend" ? new Response("", { status: 502 }) : undefined);
      const handle = () => until("it is aborted", () => spy.logged(/giving up/).length);
      await workAll(spy, queue, handle, { [limit]: 1_000 });
      assert.equal(new Set(spy.acknowledged()).size, 1);
    });
  }

  test("`until` waits for a retry, even if the log function throws", async (t) => {
    const queue = await newQueue([1]);
    function log() {
      throw "the log is full";
    }
    const deliveries = [];
    function handle(message) {
      if (deliveries.push(message.delivery_count) === 1) throw new Error();
    }
    await new Spy(t, { log }).client.work(queue, handle, { until: "empty" });
    assert.deepEqual(deliveries, [1, 2]);
  });

  test("a handler has the trace of the producer, and the id of a replay", async (t) => {
    new NodeTracerProvider().register();
    const queue = await newQueue([]);
    const { client } = new Spy(t);
    const traceId = await trace.getTracer("test").startActiveSpan("call", async (span) => {
      await client.produce(queue, { value: 1 });
      return span.spanContext().traceId;
    });
    const seen = [];
    const handle = ({ replay }) => seen.push({ replay, traceId: trace.getActiveSpan()?.spanContext().traceId });
    await client.work(queue, handle, { until: "empty" });
    await api("POST", `/api/queues/${queue}/replay`, { id: "again", from: "earliest", until: "latest" });
    await client.work(queue, handle, { until: "empty" });
    assert.deepEqual(seen, [
      { replay: undefined, traceId },
      { replay: "again", traceId },
    ]);
  });

  test("a worker sends its name", async (t) => {
    const queue = await newQueue([1, 2]);
    for (const worker of [undefined, "mailer"]) {
      const spy = new Spy(t);
      await spy.client.work(queue, () => spy.client.stop(), { worker });
      assert.equal(spy.bodies("receive")[0].worker, worker ?? `${hostname().split(".")[0]}:${process.pid}`);
    }
  });

  test("SIGTERM lets jobs finish in a program with signal-exit", (t) => checkSigterm(t, [process.execPath]));
});

// Alone, because it blocks the other tests too.
test("a blocked event loop is named as the cause of missed renewals", async (t) => {
  const queue = await newQueue([1]);
  const spy = new Spy(t);
  function block() {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_100);
    spy.client.stop();
  }
  await spy.client.work(queue, block, { visibility_ms: 2_000 });
  await until("it has warned", () => spy.logged(/the event loop was blocked/).length);
});
