// Uses the types that openapi-typescript generates:  node generated.js URL TOPIC

import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import createClient from "openapi-fetch";
import type { components, paths } from "./api.js";

const [baseUrl, topic] = process.argv.slice(2);
const api = createClient<paths>({ baseUrl, fetch: send });
const session = { path: { id: topic } };
const queue = { path: { queue: `${topic}-jobs` } };

/** After a 503, nothing has changed. */
async function send(request: Request): Promise<Response> {
  const response = await fetch(request.clone());
  return response.status === 503 ? setTimeout(1_000, request).then(send) : response;
}

async function ok<T>(call: Promise<{ data?: T; error?: unknown }>): Promise<T> {
  const { data, error } = await call;
  assert.equal(error, undefined);
  return data as T;
}

const records = [
  { key: "a", value: { n: 1 }, partition: 0, headers: { trace: "x" } },
  { value: 2, partition: 99 },
];
const params = { path: { topic }, query: { key_format: "string" } } as const;
const produced = await ok(api.POST("/api/topics/{topic}/produce", { params, body: { records } }));
assert.ok("offsets" in produced); // With `async`, the response has another type.
const code: components["schemas"]["ErrorCode"] = "partition_not_found";
assert.deepEqual([produced.failed, produced.offsets[1].error?.code], [1, code]);

const { cursor } = await ok(
  api.POST("/api/consumers/subscribe", {
    body: { consumer_id: topic, group_id: topic, topics: [topic], auto_offset_reset: "earliest" },
  }),
);
const polled = await ok(
  api.POST("/api/consumers/{id}/consume", { params: session, body: { after: cursor, commit: true } }),
);
assert.equal(polled.records[0].key, "a");
await ok(api.POST("/api/consumers/{id}/commit", { params: session, body: { cursor: polled.cursor } }));
await ok(api.PUT("/api/consumers/{id}/assignment", { params: session, body: { topics: { [topic]: [0] } } }));
await ok(api.POST("/api/consumers/{id}/seek", { params: session, body: { topic, offset: "earliest" } }));
assert.equal((await ok(api.GET("/api/consumers/{id}/position", { params: session }))).offsets[topic][0], 0);
await ok(api.DELETE("/api/consumers/{id}", { params: session }));
assert.equal((await api.GET("/api/consumers/{id}", { params: session })).error?.code, "consumer_not_found");

const { messages } = await ok(
  api.POST("/api/queues/{queue}/receive", { params: queue, body: { topics: [topic], timeout_ms: 60_000 } }),
);
await ok(api.POST("/api/queues/{queue}/ack", { params: queue, body: { receipts: [messages[0].receipt] } }));

await ok(api.POST("/produce", { body: { topic, key: "b", value: 3 } }));
await ok(api.POST("/api/transactions", { body: { records: [{ topic, value: 4 }] } }));
assert.ok((await ok(api.POST("/consume", { body: { topic, timeout_ms: 30_000 } }))).messages.length);
