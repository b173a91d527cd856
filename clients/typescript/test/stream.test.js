import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { test } from "node:test";
import { api, newTopic, read, SLUICE_URL, Spy } from "./support.js";

const { SPARE_NODE_URL, SPARE_NODE_PID } = process.env;

test("a stream whose node stops continues on a new connection, without a warning", async (t) => {
  const topic = await newTopic([1]);
  // Like a Service of Kubernetes, this chooses a node for each connection.
  let target = new URL(SPARE_NODE_URL);
  const balancer = createServer((socket) => pipeline(socket, connect(target.port, target.hostname), socket, () => {}));
  await once(balancer.listen(0, "127.0.0.1").unref(), "listening");
  const spy = new Spy(t, {}, `http://127.0.0.1:${balancer.address().port}`);
  spy.intercept = async () => {
    if (spy.requests.length === 2) await new Spy(t).client.produce(topic, { value: 2 });
  };
  const values = [];
  for await (const { value } of spy.client.stream(topic, { from: "earliest" })) {
    if (values.push(value) === 2) break;
    target = new URL(SLUICE_URL);
    process.kill(Number(SPARE_NODE_PID), "SIGTERM");
  }
  assert.deepEqual(values, [1, 2]);
  assert.deepEqual(spy.lines, []);
});

test("a stream that has missed records throws without on_gap", async (t) => {
  const topic = await newTopic([1, 2, 3]);
  const { client } = new Spy(t);
  const [first] = await read(topic, 3);
  await api("DELETE", `/api/topics/${topic}`);
  await api("POST", "/api/topics", { topic, partitions: 1 });
  await client.produce(topic, { value: "new" });
  await read(topic, 1);
  const values = (options) => Array.fromAsync(client.stream(topic, { until: "end", ...options }), (it) => it.value);

  const error = await values({ after: first.cursor }).then(assert.fail, (error) => error);

  assert.equal(error.code, "records_deleted");
  assert.deepEqual(await values({ after: error.problem.cursor }), ["new"]);
  const events = [];
  assert.deepEqual(await values({ after: first.cursor, on_gap: ({ event }) => events.push(event) }), ["new"]);
  assert.deepEqual(events, ["recreated"]);
});
