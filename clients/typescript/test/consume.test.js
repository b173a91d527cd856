import assert from "node:assert/strict";
import { once } from "node:events";
import http, { createServer as createHttpServer } from "node:http";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { test } from "node:test";
import { Client } from "sluice-client";
import { newTopic, range, SLUICE_URL, Spy } from "./support.js";

test("a commit whose partitions have moved is no failure", async (t) => {
  const topic = await newTopic([7]);
  const spy = new Spy(t);
  const problem = { type: "urn:sluice:error:partition_not_assigned", code: "partition_not_assigned" };
  spy.intercept = ({ kind }) => {
    if (kind === "commit") return Response.json(problem, { status: 409 });
  };
  await spy.client.consume(topic, () => spy.client.stop(), { group: topic, auto_offset_reset: "earliest" });
  assert.notDeepEqual(spy.bodies("commit"), []);
  assert.deepEqual(spy.logged(/commit/), []);
});

test("records that Kafka has deleted are logged", async (t) => {
  const topic = await newTopic([7]);
  const spy = new Spy(t);
  const gaps = [{ topic, partition: 0, from: 10, to: 15 }];
  spy.intercept = ({ kind }) => {
    if (kind !== "consume") return;
    spy.intercept = () => {};
    return Response.json({ records: [], cursor: spy.bodies("consume")[0].after, gaps });
  };
  await spy.client.consume(topic, () => spy.client.stop(), { group: topic, auto_offset_reset: "earliest" });
  assert.equal(spy.logged(/has deleted records/).length, 1);
});

// Behind a load balancer of connections, each connection can lead to another node.
test("each session keeps one connection of its own", async (t) => {
  const topic = await newTopic(range(30));
  const upstream = new URL(SLUICE_URL);
  // For each connection, the sessions whose requests it has carried, and "produce".
  const users = [];
  const relay = createServer((socket) => {
    const seen = new Set();
    users.push(seen);
    socket.on("data", (data) => {
      const user = /^(?:POST|GET|DELETE) \/api\/\S*?(session-\d|produce)/.exec(data)?.[1];
      if (user) seen.add(user);
    });
    pipeline(socket, connect(upstream.port, upstream.hostname), socket, () => {});
  });
  t.after(() => relay.close());
  await once(relay.listen(0, "127.0.0.1"), "listening");
  const client = new Client(`http://127.0.0.1:${relay.address().port}`, { log: () => {} });
  const readAll = async (name) => {
    const options = { group: `${topic}-${name}`, consumer_id: name, auto_offset_reset: "earliest", max_records: 1 };
    for await (const record of client.records(topic, options)) {
      await client.produce(topic, { value: name });
      if (record.offset === 29) return;
    }
  };

  await Promise.all([readAll("session-1"), readAll("session-2")]);

  const ofSessions = users.map((seen) => [...seen].join()).filter((names) => names.includes("session"));
  assert.deepEqual(ofSessions.sort(), ["session-1", "session-2"]);
});

// A node that cannot reach the owner keeps the connection open.
test("a session opens a new connection after 503", async (t) => {
  const sockets = [];
  const server = createHttpServer(({ socket }, response) => {
    sockets.push(socket);
    response.writeHead(sockets.length === 1 ? 503 : 403).end();
  });
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client(`http://127.0.0.1:${server.address().port}`, { log: () => {} });

  await assert.rejects(
    client.consume("orders", () => {}, { group: "billing" }),
    { status: 403 },
  );

  assert.equal(new Set(sockets).size, 2);
});

test("a RegExp is refused with advice", async (t) => {
  const consuming = new Spy(t).client.consume(/orders-/, () => {}, { group: "billing" });
  await assert.rejects(consuming, { name: "TypeError", message: /pattern: "orders-/ });
});

test("a job ends when its group has caught up", async (t) => {
  const topic = await newTopic([1, 2]);
  const output = await newTopic();
  const { client } = new Spy(t);
  const options = { group: topic, auto_offset_reset: "earliest", until: "caught_up" };
  await client.transform(topic, ({ value }) => ({ topic: output, value }), options);
  await client.produce(topic, { value: 3 });
  const values = [];
  await client.consume(topic, ({ value }) => values.push(value), options);
  assert.deepEqual(values, [3]);
  const { records } = await client.readPage(output);
  assert.deepEqual(records.map((record) => record.value).sort(), [1, 2]);
});

test("pages continue at their cursor", async (t) => {
  const topic = await newTopic(range(3));
  const { client } = new Spy(t);
  const first = await client.readPage(topic, { max_records: 2 });
  const second = await client.readPage(topic, { max_records: 2, after: first.cursor });
  assert.deepEqual([first.has_more, second.has_more], [true, false]);
  assert.deepEqual([...first.records, ...second.records].map((record) => record.value).sort(), range(3));
});

test("only a node on another machine compresses records", async (t) => {
  const topic = await newTopic(range(100));
  const { hostname, port } = new URL(SLUICE_URL);
  const encodings = [];
  const { request } = http;
  t.mock.method(http, "request", (url, options) => {
    const sending = request(Object.assign(new URL(url), { hostname }), options);
    return sending.on("response", ({ headers }) => encodings.push(headers["content-encoding"]));
  });
  for (const host of ["localhost", "[::1]", "localhost.test"]) {
    const page = await new Client(`http://${host}:${port}`).readPage(topic, { from: "earliest", max_records: 100 });
    assert.equal(page.records.length, 100);
  }
  assert.deepEqual(encodings, [undefined, undefined, "zstd"]);
});

test("polls grow only for a fast handler", async (t) => {
  const topic = await newTopic(range(3));
  let now = 0;
  t.mock.method(performance, "now", () => now);
  for (const [ms, max_records, size] of [
    [0, undefined, 2_000],
    [1_000, undefined, 500],
    [0, 600, 600],
  ]) {
    const spy = new Spy(t);
    const handle = () => {
      now += ms;
    };
    const options = { group: `${topic}-${size}`, auto_offset_reset: "earliest", until: "caught_up", max_records };
    await spy.client.consume(topic, handle, options);
    assert.equal(spy.bodies("consume").at(-1).max_records, size);
  }
});
