// Credentials that change. `make soak-credentials` lets a real Kafka refuse them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { newTopic, range, readValues, Spy } from "./support.js";

const UNAUTHORIZED = { type: "urn:sluice:error:unauthorized", code: "unauthorized" };

/** Refuses all requests but those with the `valid` token or password. */
class Gate extends Spy {
  valid = "0";
  /** @type {string[]} */
  refused = [];

  intercept = ({ kind, headers }) => {
    if ([`Bearer ${this.valid}`, `Basic ${btoa(`shop:${this.valid}`)}`].includes(headers.authorization)) return;
    this.refused.push(kind);
    return Response.json(UNAUTHORIZED, { status: 401 });
  };

  rotate() {
    this.valid = `${Number(this.valid) + 1}`;
  }
}

test("a request is repeated at once with a renewed token", async (t) => {
  const topic = await newTopic();
  const tokens = ["old", "0"];
  const gate = new Gate(t, { token: () => tokens.shift() });
  await gate.client.produce(topic, { value: 0 }, { retry_ms: 0 });
  assert.deepEqual(await readValues(topic, 1), [0]);
  assert.deepEqual(gate.lines, []);
});

for (const call of ["consume", "work"]) {
  test(`${call} and its writes wait for the new password`, async (t) => {
    const [topic, output] = await Promise.all([newTopic(range(3)), newTopic()]);
    // It learns of a change only after three refusals.
    const password = () => `${Math.floor(gate.refused.length / 3)}`;
    const gate = new Gate(t, { user: "shop", password });
    const handle = async (record) => {
      if (record.value === 0) gate.rotate();
      await gate.client.produce(output, record);
      if (record.value === 1) gate.rotate();
    };
    const options = {
      consume: { group: topic, auto_offset_reset: "earliest", max_records: 1, until: "caught_up" },
      work: { topics: topic, until: "empty" },
    };
    await gate.client[call](topic, handle, options[call]);
    assert.deepEqual(await readValues(output, 3), range(3));
    assert.ok(gate.refused.includes("produce") && gate.refused.some((kind) => kind !== "produce"), `${gate.refused}`);
  });
}

test("a credential that has never worked fails at once", async (t) => {
  for (const [token, requests] of [
    [() => "wrong", 1],
    [() => crypto.randomUUID(), 2],
  ]) {
    const gate = new Gate(t, { token });
    await assert.rejects(gate.client.work("jobs", assert.fail), { code: "unauthorized" });
    assert.equal(gate.refused.length, requests);
  }
});

test("a revoked credential ends a call, after five minutes if it is a function", async (t) => {
  const topic = await newTopic();
  for (const [token, requests] of [
    ["0", 1],
    [() => "0", 4],
  ]) {
    const gate = new Gate(t, { token });
    await gate.client.readPage(topic);
    gate.rotate();
    const clock = t.mock.method(performance, "now", () => gate.refused.length * 100_000);
    await assert.rejects(gate.client.readPage(topic), { code: "unauthorized" });
    clock.mock.restore();
    assert.equal(gate.refused.length, requests);
  }
});
