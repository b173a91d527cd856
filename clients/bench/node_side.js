// Measures one case of ./run, and prints {"per_second": n}:  node_side.js SYSTEM CASE_JSON

import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { Client } from "sluice-client";

const [system, text] = process.argv.slice(2);
const { kind, concurrency, work_ms, jobs, url, redis_port, name } = JSON.parse(text);
/** 100 bytes as JSON. */
const VALUE = { text: "x".repeat(89) };
const FILL_BATCH = 1_000;

/** Measures from the start of the first job to the end of the last one. */
class Meter {
  #stop = new AbortController();
  #count = 0;
  #began;
  signal = this.#stop.signal;
  seconds;

  handle = async () => {
    this.#began ??= performance.now();
    if (work_ms) await setTimeout(work_ms);
    if (++this.#count !== jobs) return;
    this.seconds = (performance.now() - this.#began) / 1_000;
    this.#stop.abort();
  };
}

async function fill(addBatch) {
  for (let left = jobs; left > 0; left -= FILL_BATCH) await addBatch(Array(Math.min(left, FILL_BATCH)).fill(VALUE));
}

/** Returns the seconds that `concurrency` callers need, each of which awaits one call after another. */
async function timeCalls(addOne) {
  await addOne();
  let left = jobs;
  const began = performance.now();
  const caller = async () => {
    while (left-- > 0) await addOne();
  };
  await Promise.all(Array.from({ length: concurrency }, caller));
  return (performance.now() - began) / 1_000;
}

async function sluice() {
  const client = new Client(url);
  if (kind === "produce") return timeCalls(() => client.produce(name, { value: VALUE }));
  await fill((values) =>
    client.produce(
      name,
      values.map((value) => ({ value })),
    ),
  );
  const meter = new Meter();
  const { handle, signal } = meter;
  await client.work(name, handle, { topics: name, concurrency, signal });
  return meter.seconds;
}

async function bullmq() {
  const connection = { host: "127.0.0.1", port: redis_port };
  const queue = new Queue(name, { connection, defaultJobOptions: { removeOnComplete: true } });
  try {
    if (kind === "produce") return await timeCalls(() => queue.add("job", VALUE));
    await fill((values) => queue.addBulk(values.map((data) => ({ name: "job", data }))));
    const meter = new Meter();
    const worker = new Worker(name, meter.handle, { connection, concurrency });
    await new Promise((resolve) => meter.signal.addEventListener("abort", resolve));
    await worker.close();
    return meter.seconds;
  } finally {
    await queue.close();
  }
}

const seconds = await { sluice, bullmq }[system]();
console.log(JSON.stringify({ per_second: jobs / seconds }));
