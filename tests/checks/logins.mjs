// The part of check-logins that uses the TypeScript library.

import assert from "node:assert/strict";
import { Client } from "sluice-client";

/** @type {{ url: string, password: string, tokens: string[] }} */
const { url, password, tokens } = JSON.parse(process.env.SETTINGS);
const user = "typescript";

await new Client(url, { user, password: () => password }).produce(user, [{ value: 1 }, { value: 2 }]);

const values = [];
const renewing = new Client(url, { token: () => tokens[Math.min(values.length, 1)] });
for await (const record of renewing.records(user, { group: user, auto_offset_reset: "earliest", max_records: 1 })) {
  if (values.push(record.value) === 2) break;
}
assert.deepEqual(values, [1, 2], "the session continues with the renewed token");

await assert.rejects(new Client(url, { user, password: "wrong" }).produce(user, { value: 3 }), /unauthorized/);
await assert.rejects(new Client(url, { user, password }).produce("admin", { value: 3 }), /kafka_access_denied/);
