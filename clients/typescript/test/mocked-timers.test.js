// These tests have a file, and so a process, of their own, because mocked timers are global.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "sluice-client";
import { newTopic, SLUICE_URL, UNUSED_URL } from "./support.js";

const LIMIT = { timeout: 90_000 };

test("produce returns while the clock stands still, even after a retry", LIMIT, async (t) => {
  const topic = await newTopic();
  const lines = [];
  const client = new Client([UNUSED_URL, SLUICE_URL], { log: (line) => lines.push(line) });
  t.mock.timers.enable();
  assert.equal((await client.produce(topic, { value: 1 })).offset, 0);
  assert.equal((await client.produce(topic, { value: 2 })).offset, 1);
  assert.match(lines[0], /trying again/);
});

test("a jump of the clock does not end a write", LIMIT, async (t) => {
  const topic = await newTopic();
  t.mock.timers.enable();
  const writing = new Client(SLUICE_URL).produce(topic, { value: 1 });
  t.mock.timers.tick(3_600_000);
  assert.equal((await writing).offset, 0);
});

test("a consumer stops while the clock stands still", LIMIT, async (t) => {
  const topic = await newTopic([7]);
  const client = new Client(SLUICE_URL);
  t.mock.timers.enable();
  const values = [];
  function handle({ value }) {
    values.push(value);
    client.stop();
  }
  await client.consume(topic, handle, { group: topic, auto_offset_reset: "earliest" });
  assert.deepEqual(values, [7]);
});

test("a worker finishes its jobs while the clock stands still", LIMIT, async (t) => {
  const topic = await newTopic([1, 2, 3]);
  t.mock.timers.enable();
  const values = [];
  await new Client(SLUICE_URL).work(topic, ({ value }) => void values.push(value), { topics: topic, until: "empty" });
  assert.deepEqual(values.sort(), [1, 2, 3]);
});
