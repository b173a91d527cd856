// What the tests share. tests/checks/check-typescript starts Kafka and the nodes, and sets the variables.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { Client } from "sluice-client";

export const { SLUICE_URL, UNUSED_URL } = process.env;
const DEADLINE_MS = 90_000;

export const range = (length) => Array.from({ length }, (_, index) => index);
export const never = () => new Promise(() => {});

/** Returns the first result of `condition` that is true. */
export async function until(what, condition) {
  const deadline = Date.now() + DEADLINE_MS;
  for (;;) {
    const result = await condition();
    if (result) return result;
    assert.ok(Date.now() < deadline, `timed out waiting until ${what}`);
    await setTimeout(50);
  }
}

/** Sends a request without the library. After a 503, nothing has changed. */
export function api(method, path, body) {
  return until(`${method} ${path} succeeds`, async () => {
    const headers = body && { "content-type": "application/json" };
    const response = await fetch(SLUICE_URL + path, { method, headers, body: JSON.stringify(body) });
    const text = await response.text();
    if (response.status === 503) return;
    assert.ok(response.ok, `${method} ${path}: ${text}`);
    return JSON.parse(text || "{}");
  });
}

/** Creates a topic with one partition, and writes these values. Its queue has the same name. */
export async function newTopic(values = []) {
  const topic = `test-${randomUUID()}`;
  await api("POST", "/api/topics", { topic, partitions: 1 });
  const records = values.map((value) => ({ value }));
  await new Client(SLUICE_URL).produce(topic, records);
  return topic;
}

/** Waits until a topic has `count` records, and returns all. */
export function read(topic, count, options) {
  return until(`${topic} has ${count} records`, async () => {
    const records = [];
    const stream = new Client(SLUICE_URL).stream(topic, { ...options, from: "earliest", until: "end" });
    for await (const record of stream) records.push(record);
    return records.length >= count && records;
  });
}

export const readValues = async (topic, count) => (await read(topic, count)).map((record) => record.value);

export const untilEmpty = (queue) =>
  until("the queue is empty", async () => {
    const { depth, delayed, retrying } = await api("GET", `/api/queues/${queue}`);
    return depth === 0 && delayed === 0 && !retrying;
  });

/** A client whose requests and log lines are recorded. It is stopped at the end of the test. */
export class Spy {
  /** Each has the last part of its path as `kind`, its parsed `body`, and its `headers`. */
  requests = [];
  lines = [];
  mostInFlight = 0;
  /** Can delay a request, throw, or return a response in place of the node's. */
  intercept = (_request) => {};
  #inFlight = 0;

  constructor(context, options, url = SLUICE_URL) {
    const log = (line) => this.lines.push(line);
    this.client = new Client(url, { log, ...options, fetch: (...call) => this.#fetch(...call) });
    context.after(() => this.client.stop());
  }

  bodies(kind) {
    return this.requests.filter((request) => request.kind === kind).map((request) => request.body);
  }

  /** Returns the receipts in `ack` and `receive` requests. */
  acknowledged() {
    return this.requests.flatMap(({ kind, body }) => (kind === "ack" ? body.receipts : (body?.ack ?? [])));
  }

  logged(pattern) {
    return this.lines.filter((line) => pattern.test(line));
  }

  async #fetch(url, init) {
    const request = {
      kind: url.pathname.split("/").pop(),
      body: init.body && JSON.parse(init.body),
      headers: init.headers,
    };
    this.requests.push(request);
    this.mostInFlight = Math.max(this.mostInFlight, ++this.#inFlight);
    try {
      return (await this.intercept(request)) ?? (await fetch(url, init));
    } finally {
      this.#inFlight--;
    }
  }
}

/** Another process, which is killed at the end of the test. */
export class Program {
  output = "";

  constructor(context, [command, ...options]) {
    this.process = spawn(command, options);
    for (const stream of [this.process.stdout, this.process.stderr]) {
      stream.on("data", (text) => {
        this.output += text;
      });
    }
    this.closed = once(this.process, "close");
    context.after(() => this.process.kill("SIGKILL"));
  }

  waitFor(text) {
    return until(`the program prints ${text}`, () => {
      assert.equal(this.process.exitCode ?? this.process.signalCode, null, this.output);
      return this.output.includes(text);
    });
  }

  async endsWith(code) {
    await this.closed;
    assert.equal(this.process.exitCode, code, this.output);
  }
}

/** Checks that SIGTERM lets a running job finish. `runtime` is the command that runs a program. */
export async function checkSigterm(context, runtime) {
  const topic = await newTopic([1]);
  const program = new Program(context, [...runtime, "signal-program.js", topic]);
  await program.waitFor("the job has begun");
  program.process.kill("SIGTERM");
  await program.waitFor("stopping after");
  program.process.stdin.end();
  await program.endsWith(0);
  assert.match(program.output, /the job has ended/);
  await untilEmpty(topic);
}
