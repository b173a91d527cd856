// Measures one case of ./run, and prints its result as JSON:  node_side.js CASE_JSON

import { readFileSync } from "node:fs";
import { Kafka, logLevel } from "kafkajs";
import { Client } from "sluice-client";

/** @typedef {{ id: string }} Order */

const { system, call, url, bootstrap, orders, records, topic, group } = JSON.parse(process.argv[2]);
const BATCH = 500;

/** Measures from the first record to the last one, so that connecting and joining the group do not count. */
class Meter {
  #done = new AbortController();
  #count = 0;
  #first = 0;
  #began = 0;
  #cpuBefore = process.cpuUsage();
  signal = this.#done.signal;

  /** @param {number} count */
  add(count) {
    if (!this.#count) {
      this.#first = count;
      this.#began = performance.now();
      this.#cpuBefore = process.cpuUsage();
    }
    this.#count += count;
    if (this.#count < records || this.signal.aborted) return;
    const measured = this.#count - this.#first;
    const per_second = (measured * 1_000) / (performance.now() - this.#began);
    const { user, system } = process.cpuUsage(this.#cpuBefore);
    console.log(JSON.stringify({ per_second, cpu_us: (user + system) / measured }));
    this.#done.abort();
  }

  /**
   * @param {string} key
   * @param {Order} order
   */
  handle(key, order) {
    if (order.id !== key) throw new Error(`the record with the key ${key} is not its order`);
    this.add(1);
  }
}

const meter = new Meter();
const kafka = () => new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING });

/** @param {(orders: Order[]) => Promise<unknown>} write */
async function writeAll(write) {
  const all = JSON.parse(readFileSync(orders, "utf8"));
  for (let start = 0; !meter.signal.aborted; start = (start + BATCH) % all.length) {
    await write(all.slice(start, start + BATCH));
    meter.add(BATCH);
  }
}

function produceWithSluice() {
  const client = new Client(url);
  const toRecord = (order) => ({ key: order.id, value: order });
  return writeAll((batch) => client.produce(topic, batch.map(toRecord)));
}

async function produceNatively() {
  const producer = kafka().producer({ idempotent: true });
  const toMessage = (order) => ({ key: order.id, value: JSON.stringify(order) });
  await producer.connect();
  await writeAll((batch) => producer.send({ topic, messages: batch.map(toMessage) }));
  await producer.disconnect();
}

function consumeWithSluice() {
  const options = { group, auto_offset_reset: "earliest", signal: meter.signal };
  return new Client(url).consume(topic, async ({ key, value }) => meter.handle(key, value), options);
}

async function consumeNatively() {
  const consumer = kafka().consumer({ groupId: group });
  const done = new Promise((resolve) => meter.signal.addEventListener("abort", resolve));
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ message }) => meter.handle(`${message.key}`, JSON.parse(message.value)) });
  await done;
  await consumer.disconnect();
}

const cases = {
  produce: { sluice: produceWithSluice, native: produceNatively },
  consume: { sluice: consumeWithSluice, native: consumeNatively },
};
await cases[call][system]();
