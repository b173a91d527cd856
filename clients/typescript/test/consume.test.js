import assert from "node:assert/strict";
import { test } from "node:test";
import { newTopic, Spy } from "./support.js";

test("a consumer continues after a commit for a deleted topic", async (t) => {
  const topic = await newTopic([7]);
  const spy = new Spy(t);
  const problem = { type: "urn:sluice:error:partition_not_found", code: "partition_not_found" };
  spy.intercept = ({ kind }) => {
    if (kind === "consume" && spy.bodies("consume").length === 1) return Response.json(problem, { status: 404 });
  };
  const values = [];
  function handle({ value }) {
    values.push(value);
    spy.client.stop();
  }
  await spy.client.consume(topic, handle, { group: topic, auto_offset_reset: "earliest" });
  assert.deepEqual(values, [7]);
});

test("a RegExp is refused with advice", async (t) => {
  const consuming = new Spy(t).client.consume(/orders-/, () => {}, { group: "billing" });
  await assert.rejects(consuming, { name: "TypeError", message: /pattern: "orders-/ });
});
