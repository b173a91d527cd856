// For Bun and Deno:  program.js URLS TOPIC

import { useAllCalls } from "./everywhere.js";

const [urls, topic] = process.argv.slice(2);
console.log(JSON.stringify(await useAllCalls(urls.split(","), topic)));
