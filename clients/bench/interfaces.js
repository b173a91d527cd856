// Runs one call of the TypeScript library for `make bench-interfaces`.
// crates/bench/src/interfaces/programs.rs says what it reads and prints.

import { json } from "node:stream/consumers";
import { Client } from "../typescript/dist/index.js";

/** @typedef {{ key: string, value: { orderId: string } }} OrderRecord */

const task = await json(process.stdin);
const client = new Client(task.url);
/** @type {OrderRecord[]} */
const records = task.orders.map((text) => JSON.parse(text)).map((order) => ({ key: order.orderId, value: order }));
const member = { group: task.group, auto_offset_reset: "earliest" };
let counted = 0;
let started = 0;

function countRecord() {
  counted += 1;
  if (counted === 1) console.log("1");
  if (counted === task.records) {
    console.log(`${task.records - 1}`);
    client.stop();
  }
}

/** @param {OrderRecord} record */
function handle(record) {
  if (record.value.orderId !== record.key) throw new Error(`the record with the key ${record.key} is not its order`);
  countRecord();
}

/** @param {OrderRecord} record */
function transform(record) {
  handle(record);
  return { topic: task.target, key: record.key, value: { ...record.value, status: "SHIPPED" } };
}

async function writeBatches() {
  while (started < task.records) {
    const first = started % records.length;
    started += task.batch;
    for (const _ of await client.produce(task.topic, records.slice(first, first + task.batch))) countRecord();
  }
}

console.log("0");
switch (task.call) {
  case "produce":
    await Promise.all(Array.from({ length: task.writers }, writeBatches));
    break;
  case "consume":
    await client.consume(task.topic, handle, member);
    break;
  case "stream":
    for await (const record of client.stream(task.topic, { from: "earliest" })) handle(record);
    break;
  case "work":
    await client.work(task.target, handle, { topics: task.topic, concurrency: task.concurrency });
    break;
  case "transform":
    await client.transform(task.topic, transform, member);
    break;
}
