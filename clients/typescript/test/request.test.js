import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { describe, test } from "node:test";
import { Client, fakeMessage, Reject, ReplyTimeoutError } from "sluice-client";
import { api, newTopic, read, readValues, SLUICE_URL, Spy, UNUSED_URL, until } from "./support.js";

const newTopics = () => Promise.all([newTopic(), newTopic()]);

/** Returns a client that loses the response to its first request of one kind, after the node has served it. */
function losingFirst(kind) {
  let isLost = false;
  const losingFetch = async (url, init) => {
    const response = await fetch(url, init);
    if (isLost || !url.pathname.endsWith(kind)) return response;
    isLost = true;
    throw new TypeError("the node has died");
  };
  return new Client(SLUICE_URL, { fetch: losingFetch, log: () => {} });
}

async function replyToFirst(topic, value, options) {
  const [request] = await read(topic, 1);
  return new Client(SLUICE_URL).reply(request, { value }, options);
}

describe("request and reply", { concurrency: 4 }, () => {
  test("a worker replies to a request that has passed over a dead node", async (t) => {
    const [topic, reply_topic] = await newTopics();
    const { client } = new Spy(t, {}, [UNUSED_URL, SLUICE_URL]);
    const asking = client.request(topic, { key: "anna", value: 2n ** 60n }, { reply_topic });
    const working = client.work(topic, (order) => client.reply(order, { value: [order.key, order.value] }), {
      topics: topic,
    });
    assert.deepEqual((await asking).value, ["anna", 2n ** 60n]);
    client.stop();
    await working;
  });

  test("another client continues the wait after a timeout", async () => {
    const [topic, reply_topic] = await newTopics();
    const names = { correlation_header: "id", reply_topic_header: "reply-to" };
    const options = { ...names, reply_topic, wait_ms: 5_000, reply_formats: { value_format: "binary" } };
    const error = await new Client(SLUICE_URL).request(topic, { value: 1 }, options).catch((error) => error);
    assert.ok(error instanceof ReplyTimeoutError, error);
    await replyToFirst(topic, Uint8Array.of(255), names);
    const client = new Client(SLUICE_URL);
    assert.deepEqual((await client.waitForReply(error.url)).value, Uint8Array.of(255));
    await assert.rejects(client.waitForReply("/api/topics/a/../../whoami?x=/reply?"), /url must be/);
  });

  test("the wait outlasts a lost response and several polls", async (t) => {
    const [topic, reply_topic] = await newTopics();
    const spy = new Spy(t);
    spy.intercept = () => {
      if (spy.bodies("reply").length === 1) throw new TypeError("the node has died");
    };
    const asking = spy.client.request(topic, { value: 1 }, { reply_topic, wait_ms: 20_000 });
    await Promise.race([asking, until("the third poll has begun", () => spy.bodies("reply").length >= 3)]);
    await replyToFirst(topic, "accepted");
    assert.equal((await asking).value, "accepted");
    assert.deepEqual(await readValues(topic, 1), [1]);
  });

  test("without a key, a write with an unknown outcome is not repeated", async () => {
    const [topic, reply_topic] = await newTopics();
    const asking = losingFirst("request").request(topic, { value: 1 }, { reply_topic });
    await assert.rejects(asking, { code: "outcome_unknown" });
    assert.deepEqual(await readValues(topic, 1), [1]);
  });

  test("with a key, every repeat gets the same reply", async () => {
    const [topic, reply_topic] = await newTopics();
    const client = losingFirst("request");
    const ask = () => client.request(topic, { value: 1 }, { reply_topic, idempotency_key: "order-1", wait_ms: 90_000 });
    const [first] = await Promise.all([ask(), replyToFirst(topic, "accepted")]);
    assert.equal(first.value, "accepted");
    assert.deepEqual(await ask(), first);
    assert.deepEqual(await readValues(topic, 1), [1]);
  });

  test("a reply has the bytes of the id, and goes to the partition that Spring or NestJS names", async () => {
    const topic = await newTopic();
    const kafka_replyTopic = `test-${randomUUID()}`;
    await api("POST", "/api/topics", { topic: kafka_replyTopic, partitions: 2 });
    const kafka_correlationId = Uint8Array.of(0, 255, 128, 7);
    const client = new Client(SLUICE_URL);
    for (const kafka_replyPartition of [Uint8Array.of(0, 0, 0, 1), "1"]) {
      await client.produce(topic, {
        value: 1,
        headers: { kafka_correlationId, kafka_replyTopic, kafka_replyPartition },
      });
    }
    for (const request of await read(topic, 2)) {
      await client.reply(request, { value: 2, partition: 0, headers: { own: "kept" } });
    }
    for (const { partition, headers } of await read(kafka_replyTopic, 2)) {
      assert.deepEqual({ partition, headers }, { partition: 1, headers: { own: "kept", kafka_correlationId } });
    }
  });

  test("a record that is no request is rejected", async () => {
    for (const [headers, reason] of [
      [{}, "it has no header kafka_replyTopic"],
      [{ kafka_replyTopic: "a" }, "it has no header kafka_correlationId"],
      [{ kafka_replyTopic: "a", kafka_correlationId: "1", kafka_replyPartition: "-1" }, "is not a partition"],
    ]) {
      const replying = new Client(SLUICE_URL).reply(fakeMessage(1, { headers }), { value: 2 });
      await assert.rejects(replying, (error) => error instanceof Reject && error.message.includes(reason));
    }
  });
});
