/**
 * Sends requests, changes to the next node after a failure, and repeats what is safe to repeat.
 *
 * A machine that goes silent closes no connection, and `fetch` has no socket options. So each request tells
 * the node when to respond at the latest, and a connection counts as broken soon after that.
 */

import { Credentials } from "./credentials.js";
import { describe, hasCode, isTemporary, SluiceError } from "./errors.js";
import { parseResponse } from "./origin.js";
import { clearTimeout, isWorkerd, setTimeout, sleep } from "./runtime.js";
import { chooseTransport, type Exchange, type OpenResponse, type Pool, type Transport } from "./transport.js";
import type { ClientOptions, Json } from "./types.js";

// Node gives up connecting after 10 s. Only then is it certain that a write was not sent, and can be repeated.
const TIMEOUT_MS = 15_000;
/** A poll needs time for its commit, however short its session is. */
const MIN_POLL_TIMEOUT_MS = 3_000;
/** The least time that a node gets for a request. */
const MIN_NODE_TIME_MS = 100;
/** How long the last requests of a consumer or worker may delay its end. */
export const EXIT_TIMEOUT_MS = 10_000;
/** It needs no credential. */
const LIVENESS_PATH = "/livez";
const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;

export const pollWait = (timeout: number) => Math.floor((timeout * 2) / 3);

/** A load balancer may still pick the silent node, so the first retries give up early. */
export const retryTimeout = (timeout: number, error: SluiceError, attempt: number) =>
  error.status === undefined ? Math.min(timeout, (2 + attempt) * 1_000) : timeout;

/** `randomUUID` is missing on pages without TLS. */
export const randomHex = (bytes: number) =>
  Array.from(crypto.getRandomValues(new Uint8Array(bytes)), (byte) => byte.toString(16).padStart(2, "0")).join("");

export interface Request {
  /** An object, or its JSON. */
  body?: object | string;
  query?: object;
  headers?: { [name: string]: string };
  /** The longest wait for the response, by default that of the client. */
  timeout?: number;
  /** The node is also asked to respond before this time of `performance.now()`. */
  neededBy?: number;
  /** The longest wait for the next bytes of its body, by default `timeout`. */
  bodyTimeout?: number;
  /** Lets a node on another machine compress the response. Otherwise, that would cost more time than it saves. */
  isBulkRead?: boolean;
  /** How often the backoff between its attempts can double. */
  maxDoublings?: number;
  signal?: AbortSignal;
}

type Log = NonNullable<ClientOptions["log"]>;

export class Http {
  readonly log: Log;
  readonly timeout: number;
  private readonly urls: string[];
  private transport: Transport;
  private current = 0;
  private lastResponding?: number;

  constructor(
    url: string | string[],
    private readonly options: ClientOptions,
    private readonly pool: Pool = "shared",
    private readonly credentials = new Credentials(options),
  ) {
    // In a browser, an address can be relative to the page.
    this.urls = [url].flat().map((each) => new URL(each, globalThis.location?.href).href.replace(/\/+$/, ""));
    if (!this.urls.length || !this.urls.every((each) => /^https?:/.test(each))) {
      throw new TypeError(`url must be one or more addresses with http:// or https://, not ${url}`);
    }
    this.transport = chooseTransport(options.fetch, pool);
    this.timeout = options.timeout_ms ?? TIMEOUT_MS;
    this.log = options.log ? withoutErrors(options.log) : logToConsole;
  }

  /**
   * Returns a copy with its own connections and its own current node. A session moves to the node that gets nearly all
   * of its requests. In a shared pool, they would use any idle connection, and each of those can lead to another node.
   */
  forSession(): Http {
    const http = new Http(this.urls, this.options, "own", this.credentials);
    http.current = this.current;
    return http;
  }

  /** Leaves time for several retries before a session or a message with this lifetime expires. */
  pollTimeout(lifetime_ms: number): number {
    return Math.min(Math.max(lifetime_ms / 4, MIN_POLL_TIMEOUT_MS), this.timeout);
  }

  /** Makes one attempt, and yields the body of a successful response as it arrives. */
  async *open(method: string, path: string, request: Request): AsyncGenerator<Uint8Array> {
    const { signal, timeout = this.timeout, bodyTimeout = timeout } = request;
    const node = this.current;
    const url = new URL(this.urls[node] + path);
    for (const [name, values] of Object.entries(request.query ?? {})) {
      for (const value of [values ?? []].flat()) url.searchParams.append(name, value);
    }
    const authorization = await this.credentials.authorization(this.timeout, signal);
    const body = typeof request.body === "string" ? request.body : JSON.stringify(request.body);
    const attempt = new AbortController();
    const abort = () => attempt.abort();
    const inTime = async <T>(step: Promise<T>, ms = timeout): Promise<T> => {
      const timer = setTimeout(abort, ms);
      try {
        return await step;
      } catch (error) {
        signal?.throwIfAborted();
        const reason = attempt.signal.aborted ? `silent for ${ms} ms` : describe(error);
        const detail = `no response from ${url.origin}: ${reason}`;
        throw new SluiceError({ code: isUnsent(error) ? "unreachable" : "outcome_unknown", detail });
      } finally {
        clearTimeout(timer);
      }
    };
    const send = async (authorization?: string) => {
      const headers = { ...this.headers(url, request, timeout), ...(authorization && { authorization }) };
      const response = await inTime(this.transport(url, { method, headers, body, signal: attempt.signal }));
      this.lastResponding = node;
      const isSuccess = response.status >= 200 && response.status <= 299;
      return isSuccess ? response : errorOf(response, await inTime(readText(response)));
    };
    signal?.throwIfAborted();
    signal?.addEventListener("abort", abort);
    let isComplete = false;
    try {
      let response = await send(authorization);
      if (response.status === 401) {
        // A token can expire while a poll waits.
        const renewed = await this.credentials.authorization(this.timeout, signal);
        if (renewed !== authorization) response = await send(renewed);
      }
      if (response instanceof SluiceError) throw response;
      if (path !== LIVENESS_PATH) this.credentials.noteAccepted();
      for (;;) {
        const chunk = await inTime(response.read(), bodyTimeout);
        if (!chunk) break;
        yield chunk;
      }
      isComplete = true;
    } catch (error) {
      if (isTemporary(error)) this.useNextNode(node);
      if (error instanceof SluiceError && error.status === 503) this.reconnect();
      throw error instanceof SluiceError && error.status === 401 ? this.credentials.noteRefused(error) : error;
    } finally {
      signal?.removeEventListener("abort", abort);
      if (!isComplete) abort();
    }
  }

  /**
   * Whether a write that cannot be repeated needs `checkNode` first. workerd reports a refused connection in the same
   * way as a lost response.
   */
  get isNodeInDoubt(): boolean {
    return isWorkerd && this.urls.length > 1 && this.lastResponding !== this.current;
  }

  /** Throws `unreachable` unless the current node responds to a request without an effect. */
  async checkNode(timeout?: number): Promise<void> {
    await this.once("GET", LIVENESS_PATH, { timeout }).catch((error) => {
      if (isTemporary(error)) throw new SluiceError({ code: "unreachable", detail: error.problem.detail });
    });
  }

  async once(method: string, path: string, request: Request): Promise<Json> {
    const text = textOf(await Array.fromAsync(this.open(method, path, request)));
    try {
      return method === "DELETE" ? undefined : parseResponse(text);
    } catch {
      this.useNextNode();
      throw new SluiceError({ code: "outcome_unknown", detail: "the response is incomplete, or is not JSON" });
    }
  }

  useNextNode(failed = this.current): void {
    this.current = (failed + 1) % this.urls.length;
  }

  /** Repeats an idempotent request until it succeeds or is refused. Only small requests have a `timeout`. */
  async call(method: string, path: string, request: Request): Promise<Json> {
    const { maxDoublings = Infinity } = request;
    let timeout = request.timeout;
    for (let attempt = 0; ; attempt++) {
      try {
        return await this.once(method, path, { ...request, timeout });
      } catch (error) {
        if (!isTemporary(error)) throw error;
        timeout = request.timeout && retryTimeout(request.timeout, error, attempt);
        await this.pause(error, Math.min(attempt, maxDoublings), request.signal);
      }
    }
  }

  /** Logs the backoff before the next attempt, and returns it in milliseconds. */
  announceRetry(error: SluiceError, attempt: number): number {
    const ms = Math.max(error.retry_after_ms, Math.min(100 * 2 ** attempt, 5_000)) * (1 + Math.random() / 2);
    this.log(`trying again in ${(ms / 1_000).toFixed(1)} s after ${error.message}`);
    return ms;
  }

  pause(error: SluiceError, attempt: number, signal?: AbortSignal): Promise<void> {
    return sleep(this.announceRetry(error, attempt), signal);
  }

  /** Sends a request at this interval until the result is called. */
  repeat(ms: number, send: (signal: AbortSignal) => Promise<unknown>): () => void {
    const stop = new AbortController();
    const { signal } = stop;
    void (async () => {
      for (;;) {
        const dueAt = performance.now() + ms;
        await sleep(ms, signal);
        const lateMs = performance.now() - dueAt;
        if (lateMs > ms) this.log(blockedWarning(lateMs));
        if (signal.aborted) return;
        await send(signal).catch((error) => {
          if (!signal.aborted) this.log(`cannot renew a session: ${error}`);
        });
      }
    })();
    return () => stop.abort();
  }

  /** Limits last requests. If they fail, records come again, so this must not hide the cause of the exit. */
  async atExit(action: string, send: (limits: Request) => Promise<unknown>): Promise<void> {
    await send({ signal: AbortSignal.timeout(EXIT_TIMEOUT_MS), timeout: EXIT_TIMEOUT_MS / 2 }).catch((error) => {
      if (!hasCode(error, "consumer_not_found")) this.log(`cannot ${action}: ${error}`);
    });
  }

  /** Behind a load balancer of connections, only a new one can reach another node. The old one ends when it is idle. */
  private reconnect(): void {
    this.transport = chooseTransport(this.options.fetch, this.pool);
  }

  private headers(url: URL, request: Request, timeout: number): Exchange["headers"] {
    const { body, headers, isBulkRead, neededBy = Infinity } = request;
    const timeLeft = Math.min(timeout, Math.max(neededBy - performance.now(), MIN_NODE_TIME_MS));
    const mayCompress = isBulkRead && !LOOPBACK.test(url.hostname);
    return {
      accept: "application/json",
      ...headers,
      "x-request-timeout-ms": `${Math.ceil(timeLeft - Math.min(timeLeft / 4, 2_000))}`,
      ...(!mayCompress && { "accept-encoding": "identity" }),
      ...(body && { "content-type": "application/json" }),
    };
  }
}

const logToConsole: Log = (message, ...cause) => console.warn(`sluice: ${message}`, ...cause);

/** A log function that throws or rejects must not keep a job or a retry from going on. */
function withoutErrors(log: Log): Log {
  return async (message, ...cause) => {
    try {
      await log(message, ...cause);
    } catch (error) {
      logToConsole(`the log function has failed for: ${message}`, error);
    }
  };
}

const blockedWarning = (ms: number) =>
  `the event loop was blocked for at least ${(ms / 1_000).toFixed(1)} s. No renewals are sent meanwhile, so work ` +
  "can run twice. Move blocking work to a worker thread, or raise visibility_ms or session_timeout_ms";

/** Whether a request has failed before it had a connection. Browsers and workerd do not tell. */
function isUnsent(error: Json): boolean {
  // Bun and `node:http` have no `cause`.
  const cause = error?.cause ?? error;
  // Node has one error for each address of a name.
  if (cause?.errors?.length) return cause.errors.every(isUnsent);
  if (["connect", "getaddrinfo"].includes(cause?.syscall) || cause?.code === "UND_ERR_CONNECT_TIMEOUT") return true;
  // Deno has only a text.
  return String(cause?.message).includes("): client error (Connect): ");
}

async function readText(response: OpenResponse): Promise<string> {
  const chunks: Uint8Array[] = [];
  for (let chunk = await response.read(); chunk; chunk = await response.read()) chunks.push(chunk);
  return textOf(chunks);
}

/** Decoding all bytes at once is several times faster than decoding them as a stream. */
function textOf(chunks: Uint8Array[]): string {
  const bytes = new Uint8Array(chunks.reduce((length, chunk) => length + chunk.length, 0));
  let offset = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, offset);
    offset += chunk.length;
  }
  return new TextDecoder().decode(bytes);
}

function errorOf({ status, retryAfter }: OpenResponse, text: string): SluiceError {
  let problem = { code: "http_error", detail: `${status} ${text.slice(0, 200)}` };
  try {
    if (JSON.parse(text).type.startsWith("urn:sluice:")) problem = JSON.parse(text);
  } catch {
    // The response is that of a proxy.
  }
  return new SluiceError({ ...problem, status }, Number(retryAfter) * 1_000 || 0);
}
