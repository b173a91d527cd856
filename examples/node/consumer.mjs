import { Client } from "sluice-client";

const client = new Client(process.env.SLUICE_URL?.split(","), { token: process.env.SLUICE_API_KEY });
const bill = (record) => console.log(record.partition, record.offset, record.value); // do your work here
await client.consume("orders", bill, { group: "example-node", auto_offset_reset: "earliest" });
