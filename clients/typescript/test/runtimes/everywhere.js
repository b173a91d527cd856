// What must work in every runtime. Nothing listens at the first of `urls`.

import { Client } from "sluice-client";

/** Returns the values that each kind of call has read from an empty topic, after writing 1, 2 and 3. */
export async function useAllCalls(urls, topic) {
  const client = new Client(urls);
  await Promise.all([1, 2].map((value) => client.produce(topic, { value })));
  await client.produce(topic, { value: 3 }, { exactly_once: true });

  async function collect(call) {
    const values = [];
    const stop = new AbortController();
    await call(({ value }) => values.push(value) === 3 && stop.abort(), stop.signal);
    return values;
  }
  return {
    stream: await collect(async (handle, signal) => {
      for await (const record of client.stream(topic, { from: "earliest", signal })) handle(record);
    }),
    consume: await collect((handle, signal) =>
      client.consume(topic, handle, { group: `${topic}-group`, auto_offset_reset: "earliest", signal }),
    ),
    work: await collect((handle, signal) => client.work(topic, handle, { topics: topic, signal })),
  };
}
