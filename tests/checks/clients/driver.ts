// driver.py for the TypeScript library:  node driver.js URLS CALL NAME OPTIONS

import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import {
  Client,
  fakeMessage,
  type KafkaRecord,
  type Message,
  type NewRecord,
  ProduceError,
  RecordError,
  Reject,
  SluiceError,
} from "sluice-client";

const [urls, call, name, text] = process.argv.slice(2);
const parsed = JSON.parse(text, (_, value) => (value?.bytes ? Uint8Array.from(value.bytes) : value));
const { records, times = 1, during, impatient, own_handler, stay, pattern, ...options } = parsed;
const topics = pattern ? { pattern } : name;
const TICK_MS = 100;

function show(value: unknown) {
  const plain = (_: string, other: unknown) => {
    if (other instanceof SluiceError) return { code: other.code };
    if (other instanceof Uint8Array) return { bytes: [...other] };
    return typeof other === "bigint" ? `${other}` : other;
  };
  console.log(JSON.stringify(value, plain));
}

function showFailure(error: unknown) {
  if (!(error instanceof ProduceError)) throw error;
  show({ failed: error.results });
}

async function handle(record: KafkaRecord) {
  const { work_ms = 0, blocks, gate, number, fail, failures = 0, is_refused, is_extended } = record.value ?? {};
  if (blocks) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, work_ms);
  else await setTimeout(work_ms);
  if (gate) console.log(`waiting at ${number}`);
  while (gate && !existsSync(gate)) await setTimeout(TICK_MS);
  show(record);
  if (fail) throw new (fail === "reject" ? Reject : Error)(`a bad job \ud800${".".repeat(500)}`);
  if ((record as Message).delivery_count <= failures) throw new Error("not yet");
  if (is_refused) return { topic: `${name}-out`, value: null };
  return { topic: `${name}-out`, key: record.key, value: is_extended ? { ...record.value, added: 1 } : record.value };
}

async function write(lane: number) {
  while (!existsSync(during)) await setTimeout(TICK_MS);
  for (let value = 0; existsSync(during); value++) {
    const record = { key: `${lane}`, value, partition: lane === 4 ? 99 : lane % 2 };
    await client.produce(name, record, options).then(() => show(record), lane === 4 ? showFailure : undefined);
    await setTimeout(TICK_MS);
  }
}

/** Only the compiler looks at this. */
export function typesAreTrue(record: KafkaRecord<{ id: number }>, message: Message<{ id: number }>) {
  // @ts-expect-error: it can be bytes
  record.value?.id;
  // @ts-expect-error: it can be null
  message.value.id;
  return [record.value_error === undefined && record.value?.id, message.value?.id];
}

const client = new Client(urls.split(","), { token: async () => "secret" });
if (own_handler) {
  process.once("SIGTERM", () => console.log("own handler"));
  process.once("SIGUSR2", () => {
    client.stop();
    console.log("stopping after SIGUSR2");
  });
}
try {
  if (call === "produce" && during) await Promise.all([0, 1, 2, 3, 4].map(write));
  else if (call === "produce" && impatient) {
    const patient = client.produce(name, records, options);
    await client.produce(name, impatient, { ...options, retry_ms: 0 }).catch(showFailure);
    show(await patient);
  } else if (call === "produce") {
    for (let time = 0; time < times; time++) await client.produce(name, records, options).then(show, showFailure);
  }
  if (call === "consume") await client.consume(topics, handle, options);
  else if (call === "records" || call === "stream")
    for await (const record of client[call](name, options)) await handle(record);
  function* generate(record: unknown) {
    yield record;
  }
  if (call === "generator") await client.consume(name, generate, options);
  if (call === "hidden_generator") await client.work(name, (message) => generate(message), options);
  if (call === "batches") {
    for await (const batch of client.batches(name, options)) {
      show(batch);
      if (batch.some((record) => record.value.fail)) throw new Error("a bad batch");
    }
  }
  if (call === "transform") await client.transform(topics, handle, options);
  if (call === "work") await client.work(name, handle, options);
  if (call === "cancel")
    show({ result: await client.cancel(name, name, await client.produce(name, records as NewRecord)) });
  if (call === "fake") await handle(fakeMessage(records, { key: name }));
  if (stay) {
    console.log("the call has returned");
    await setTimeout(3_600_000);
  }
} catch (error) {
  if (error instanceof TypeError || error instanceof RangeError) show({ mistake: error.message });
  else if (error instanceof SluiceError) show(error);
  else if (error instanceof RecordError) {
    show({
      failed_at: [error.topic, error.partition, error.offset],
      cause: (error.cause as Error).message.slice(0, 9),
    });
  } else throw error;
}
