// For workerd. The requests to /produce share one client.

import { Client } from "sluice-client";
import { useAllCalls } from "./everywhere.js";

let client;

export default {
  async fetch(request) {
    const { urls, topic, values, options } = await request.json();
    if (!request.url.endsWith("/produce")) return Response.json(await useAllCalls(urls, topic));
    client ??= new Client(urls);
    return Response.json(await Promise.all(values.map((value) => client.produce(topic, { value }, options))));
  },
};
