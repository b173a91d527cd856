/** Makes one HTTP exchange: with `node:http` in Node, where `fetch` needs twice the CPU time, and else with `fetch`. */

import { clearTimeout, isNode, nodeProcess, setTimeout } from "./runtime.js";
import type { Json } from "./types.js";

/** The same as in Node's `fetch`. */
const CONNECT_TIMEOUT_MS = 10_000;
/** Each chunk is a call of the thread pool, and the default is a quarter of this. */
const DECOMPRESSED_CHUNK_BYTES = 64 * 1024;

export interface Exchange {
  method: string;
  headers: { [name: string]: string };
  body?: string;
  /** Also ends the reading of the response. */
  signal: AbortSignal;
}

/** A response whose body is not read yet. */
export interface OpenResponse {
  status: number;
  retryAfter?: string | null;
  /** Returns the next bytes of the body, or nothing at its end. */
  read(): Promise<Uint8Array | undefined>;
}

export type Transport = (url: URL, exchange: Exchange) => Promise<OpenResponse>;

/** Whether a transport uses the connections of the whole program. With `fetch`, it always does. */
export type Pool = "shared" | "own";

export function chooseTransport(ownFetch: typeof fetch | undefined, pool: Pool): Transport {
  // An import of `node:http` would not load in a browser. Node has `getBuiltinModule` since 20.16.
  if (!ownFetch && isNode && nodeProcess.getBuiltinModule) return nodeTransport(pool);
  return async (url, exchange) => {
    const response = await (ownFetch ?? fetch)(url, exchange);
    const reader = response.body?.getReader();
    const read = async () => (await reader?.read())?.value;
    return { status: response.status, retryAfter: response.headers.get("retry-after"), read };
  };
}

function nodeTransport(pool: Pool): Transport {
  const agents = new Map<string, unknown>();
  return (url, exchange) => {
    const http = nodeProcess.getBuiltinModule(url.protocol === "https:" ? "node:https" : "node:http");
    if (pool === "own" && !agents.has(url.protocol)) agents.set(url.protocol, copyOfGlobalAgent(http));
    return sendWithNode(http, agents.get(url.protocol), url, exchange);
  };
}

/** Returns nothing if the program has installed another kind of agent, for example for a proxy. */
function copyOfGlobalAgent({ Agent, globalAgent }: Json): unknown {
  return globalAgent.constructor === Agent ? new Agent(globalAgent.options) : undefined;
}

function sendWithNode(http: Json, agent: unknown, url: URL, exchange: Exchange): Promise<OpenResponse> {
  const { method, body, signal } = exchange;
  const headers = { "accept-encoding": "zstd", ...exchange.headers };
  return new Promise((resolve, reject) => {
    const request = http.request(url.href, { method, headers, signal, agent });
    request.on("error", reject);
    request.on("socket", limitConnecting);
    request.on("response", (response: Json) => {
      const chunks = decompressed(response)[Symbol.asyncIterator]();
      const read = async () => (await chunks.next()).value;
      resolve({ status: response.statusCode, retryAfter: response.headers["retry-after"], read });
    });
    request.end(body);
  });
}

/** Until the handshake is complete, the request is not sent. So any error counts as a refused connection. */
function limitConnecting(socket: Json): void {
  if (!socket.connecting) return;
  const markUnsent = (error: Error) => Object.assign(error, { syscall: "connect" });
  const timer = setTimeout(() => socket.destroy(new Error("connecting has timed out")), CONNECT_TIMEOUT_MS);
  socket.prependListener("error", markUnsent);
  socket.once(socket.encrypted ? "secureConnect" : "connect", () => {
    clearTimeout(timer);
    socket.off("error", markUnsent);
  });
  socket.once("close", () => clearTimeout(timer));
}

function decompressed(response: Json): AsyncIterable<Uint8Array> {
  if (response.headers["content-encoding"] !== "zstd") return response;
  const zstd = nodeProcess.getBuiltinModule("node:zlib").createZstdDecompress({ chunkSize: DECOMPRESSED_CHUNK_BYTES });
  // The reader of the result gets the errors.
  return nodeProcess.getBuiltinModule("node:stream").pipeline(response, zstd, () => {});
}
