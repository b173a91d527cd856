// Tests a worker against a real node, with `node --test`. `sluice` must be on the path, or in the variable SLUICE.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { Client, Reject } from "sluice-client";

/** The service: it turns each signup into an email. */
async function welcome(client, { value }) {
  if (!value.email) throw new Reject("the signup has no email address");
  await client.produce("emails", { value: { to: value.email } });
}

/** Starts a node with empty topics on free ports, and returns its address. */
async function startNode(t) {
  const options = ["--http=127.0.0.1:0", "--admin=127.0.0.1:0", "--topic=signups:1", "--topic=emails:1"];
  const node = spawn(process.env.SLUICE ?? "sluice", ["dev", ...options], { stdio: ["ignore", "pipe", "inherit"] });
  t.after(() => node.kill());
  for await (const line of createInterface(node.stdout)) {
    const match = /API +(http\S+)/.exec(line);
    if (match) return match[1];
  }
  throw new Error("sluice dev has not started");
}

async function values(client, topic) {
  const found = [];
  for await (const record of client.stream(topic, { from: "earliest", until: "end" })) found.push(record.value);
  return found;
}

test("only a signup with an address gets an email", async (t) => {
  const url = await startNode(t);
  // Without retries, a handler that fails does not keep the test waiting.
  const body = JSON.stringify({ topics: ["signups"], max_deliveries: 1 });
  const headers = { "content-type": "application/json" };
  const response = await fetch(`${url}/api/queues/welcome`, { method: "PUT", headers, body });
  assert.ok(response.ok, await response.text());
  const client = new Client(url);
  await client.produce("signups", [{ value: { email: "ada@example.com" } }, { value: { name: "Bob" } }]);

  await client.work("welcome", (message) => welcome(client, message), { until: "empty" });

  assert.deepEqual(await values(client, "emails"), [{ to: "ada@example.com" }]);
  assert.deepEqual(await values(client, "welcome.dead-letters"), [{ name: "Bob" }]);
});
