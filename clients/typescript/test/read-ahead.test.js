import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, RecordError } from "sluice-client";
import { api, newTopic, range, SLUICE_URL, Spy } from "./support.js";

const BACKLOG = 10_000;
const topic = await newTopic(range(BACKLOG));

/** A new group that reads the backlog. Only the test lets time pass, so that a handler is fast on any machine. */
class Consumer extends Spy {
  now = 0;
  offsets = [];
  group = crypto.randomUUID();

  constructor(context) {
    super(context);
    context.mock.method(performance, "now", () => this.now);
  }

  get pollsAhead() {
    return this.bodies("consume").filter((body) => !body.commit);
  }

  run(handler, limit) {
    const { group } = this;
    const options = { group, consumer_id: group, auto_offset_reset: "earliest", ...limit };
    const handle = async (record) => {
      await handler(record);
      this.offsets.push(record.offset);
      if (record.offset === BACKLOG - 1) this.client.stop();
    };
    return this.client.consume(topic, handle, options);
  }

  /** Returns where the group continues. */
  async firstOffset() {
    for await (const record of new Client(SLUICE_URL, { log: () => {} }).records(topic, { group: this.group })) {
      return record.offset;
    }
  }
}

test("nothing is committed before its handler has returned", async (t) => {
  const consumer = new Consumer(t);
  await consumer.run(async ({ offset }) => {
    if (offset % 500) return;
    const { committed } = await api("GET", `/api/consumers/${consumer.group}`);
    assert.ok((committed[topic]?.[0] ?? 0) <= offset);
  });
  assert.deepEqual(consumer.offsets, range(BACKLOG));
  assert.notDeepEqual(consumer.pollsAhead, []);
});

for (const fails of [true, false]) {
  test(`a call that ${fails ? "fails" : "stops"} commits exactly what is processed`, async (t) => {
    const consumer = new Consumer(t);
    const firstOffsetsAhead = [];
    consumer.intercept = async ({ kind, body }) => {
      if (kind !== "consume" || body.commit) return;
      const response = await api("POST", `/api/consumers/${consumer.group}/consume`, body);
      firstOffsetsAhead.push(response.records[0]?.offset);
      return Response.json(response);
    };
    const running = consumer.run(({ offset }) => {
      if (!firstOffsetsAhead.includes(offset)) return;
      if (fails) throw new Error("a bad record");
      consumer.client.stop();
    });
    await (fails ? assert.rejects(running, RecordError) : running);
    assert.ok(consumer.offsets.length < BACKLOG);
    assert.equal(await consumer.firstOffset(), consumer.offsets.length);
  });
}

test("a handler that becomes slow gets no old response", async (t) => {
  const consumer = new Consumer(t);
  await consumer.run(() => {
    if (consumer.pollsAhead.length) consumer.now += 3;
  });
  assert.deepEqual(consumer.offsets, range(BACKLOG));
  const [ahead, ...others] = consumer.pollsAhead;
  assert.deepEqual(others, []);
  const polls = consumer.bodies("consume");
  const { after, commit, max_records } = polls[polls.indexOf(ahead) + 1];
  assert.deepEqual([after, commit, max_records], [ahead.after, true, 500]);
});

test("an ordinary poll follows one that has failed", async (t) => {
  const consumer = new Consumer(t);
  consumer.intercept = ({ body }) => {
    if (body && body === consumer.pollsAhead[0]) return new Response(null, { status: 503 });
  };
  await consumer.run(() => {});
  assert.deepEqual(consumer.offsets, range(BACKLOG));
  assert.notDeepEqual(consumer.pollsAhead, []);
});

for (const [ms, limit] of [[1], [0, { max_records: 1_000 }]]) {
  test(`every poll commits ${limit ? "with max_records" : "for a slow handler"}`, async (t) => {
    const consumer = new Consumer(t);
    await consumer.run(() => {
      consumer.now += ms;
    }, limit);
    assert.deepEqual(consumer.pollsAhead, []);
  });
}

test("a poll commits when half a second has passed", async (t) => {
  const consumer = new Consumer(t);
  consumer.intercept = ({ kind, body }) => {
    if (kind === "consume" && !body.commit) consumer.now += 600;
  };
  await consumer.run(() => {});
  const commits = consumer.bodies("consume").map((body) => body.commit);
  assert.match(commits.join(), /false/);
  assert.doesNotMatch(commits.join(), /false,false/);
});
