// A worker in a program that uses both versions of signal-exit. Its job lasts until the end of the input.

import { once } from "node:events";
import { onExit } from "signal-exit";
import onExit3 from "signal-exit-3";
import { Client } from "sluice-client";

onExit(() => {});
onExit3(() => {});

async function handle() {
  console.log("the job has begun");
  await once(process.stdin.resume(), "end");
  console.log("the job has ended");
}

const topic = process.argv[2];
await new Client(process.env.SLUICE_URL).work(topic, handle, { topics: topic, stop_timeout_ms: 90_000 });
