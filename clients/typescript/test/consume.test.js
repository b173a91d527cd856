import assert from "node:assert/strict";
import { test } from "node:test";
import { newTopic, Spy } from "./support.js";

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

test("a RegExp is refused with advice", async (t) => {
  const consuming = new Spy(t).client.consume(/orders-/, () => {}, { group: "billing" });
  await assert.rejects(consuming, { name: "TypeError", message: /pattern: "orders-/ });
});
