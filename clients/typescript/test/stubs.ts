// Only the compiler looks at this.

import { type Client, fakeMessage, type NewRecord, type Written } from "sluice-client";

type Producer = Pick<Client, "produce">;
const written: Written = { partition: 0, offset: 0, timestamp: 0 };

export const stubs: Producer[] = [
  { produce: async () => written },
  { produce: async (_topic, _record) => written },
  { produce: async (_topic: string, _record: NewRecord) => written },
  { produce: async (_topic: string, records: readonly NewRecord[]) => records.map(() => written) },
];

export async function callsKeepTheirTypes(client: Client) {
  const one = await client.produce("a", { value: 1 });
  const several = await client.produce("a", [{ value: 1 }]);
  await client.work("a", (message) => client.produce("b", message));
  await client.consume("a", (record) => client.produce("b", record), { group: "a" });
  // @ts-expect-error: the value is missing
  await client.produce("a", { key: "a" });
  // @ts-expect-error: the field is `delay_ms`
  await client.produce("a", { value: 1, delay: 1 });
  // @ts-expect-error: it is not an array
  return [one.offset, several[0].offset, one.length];
}

export const backend: Pick<Client, "request" | "reply"> = {
  request: async () => fakeMessage(),
  reply: async () => written,
};

export async function repliesKeepTheirTypes(client: Client) {
  await client.work("a", (message) => client.reply(message, { value: 1 }));
  await client.consume("a", (record) => client.reply(record, { value: 1 }), { group: "a" });
  // @ts-expect-error: `reply_topic` is missing
  await client.request("a", { value: 1 }, {});
  const reply = await client.request<{ accepted: boolean }>("a", { value: 1 }, { reply_topic: "b" });
  return reply.value_error === undefined && reply.value?.accepted;
}
