// reader.py for the TypeScript library.

import { readFile } from "node:fs/promises";
import { Client } from "sluice-client";

const [url, user, call, kind, file] = process.argv.slice(2);
const secret = () => readFile(file, "utf8");
/** @param {{ value: unknown }} record */
const handle = (record) => console.log(`handled ${record.value}`);

const client = new Client(url, kind === "token" ? { token: secret } : { user, password: secret });
if (call === "consume") await client.consume(user, handle, { group: user, auto_offset_reset: "earliest" });
else await client.work(user, handle, { topics: user });
