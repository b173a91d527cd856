/**
 * Writes a request, and waits for its reply.
 *
 * The write itself does not wait. It returns a URL at which any node waits, and that is always safe to repeat. So the
 * loss of a node leaves the outcome unknown only during the write, and not for as long as the reply takes.
 */

import { isTemporary, mayBeWritten, ReplyTimeoutError, SluiceError } from "./errors.js";
import { type Http, pollWait, type Request, retryTimeout } from "./http.js";
import { checkKey } from "./producer.js";
import { decode, encodeAll, withoutPlace } from "./records.js";
import { sleep } from "./runtime.js";
import { activeContext, traceHeaders } from "./trace.js";
import type { Json, KafkaRecord, NewRecord, RequestOptions, WaitOptions } from "./types.js";

const DEFAULT_WAIT_MS = 30_000;
/** How long the last attempt may outlast `wait_ms`, so that its response can arrive. */
const RESPONSE_GRACE_MS = 1_000;
/** A node that stops, or has lost Kafka, can end every wait at once. */
const MIN_POLL_INTERVAL_MS = 100;
/** A program may get the URL from its own caller, who must not choose where the client's credential goes. */
const REPLY_URL = /^\/api\/topics\/[\w.-]+\/reply\?[^#\s]+$/;

/** One call of `request` or `waitForReply`. */
export class Exchange {
  private readonly pollTimeout: number;
  private readonly deadline: number;
  private readonly signal?: AbortSignal;
  private failures = 0;

  constructor(
    private readonly http: Http,
    { wait_ms = DEFAULT_WAIT_MS, signal }: WaitOptions,
  ) {
    this.pollTimeout = http.pollTimeout(wait_ms);
    this.deadline = performance.now() + wait_ms;
    this.signal = signal;
  }

  async send(topic: string, record: NewRecord, options: RequestOptions): Promise<KafkaRecord> {
    checkKey(options);
    const { wait_ms, signal, idempotency_key: key, reply_formats = {}, ...others } = options;
    const { reply_topic, correlation_header, reply_topic_header, key_format = "string", ...formats } = others;
    // A repeat in another span must have the same headers.
    const [encoded = ""] = encodeAll([withoutPlace(record)], key ? undefined : traceHeaders(activeContext()));
    // The formats of the record are members of the body, because those in the query are the reply's.
    const body = `${encoded.slice(0, -1)},${JSON.stringify({ ...formats, key_format }).slice(1)}`;
    const { value_format = "json" } = reply_formats;
    const query = {
      ...reply_formats,
      value_format,
      reply_topic,
      correlation_header,
      reply_topic_header,
      timeout_ms: 0,
    };
    // Without the quotes, HTTP would drop spaces at its ends.
    const headers = key ? { "idempotency-key": JSON.stringify(key) } : undefined;
    const path = `/api/topics/${encodeURIComponent(topic)}/request`;
    const { reply, url } = await this.write(path, { body, query, headers, signal }, key !== undefined);
    return reply ? decode(reply, reply_formats) : this.wait(url);
  }

  async wait(firstUrl: string): Promise<KafkaRecord> {
    if (!REPLY_URL.test(firstUrl)) {
      throw new TypeError(`url must be that of a ReplyTimeoutError, not ${JSON.stringify(firstUrl)}`);
    }
    let url = firstUrl;
    let timeout = this.pollTimeout;
    for (;;) {
      timeout = Math.min(timeout, this.timeLeft + RESPONSE_GRACE_MS);
      const query = { timeout_ms: Math.min(pollWait(timeout), this.timeLeft) };
      const nextPollAt = performance.now() + MIN_POLL_INTERVAL_MS;
      let outcome: Json;
      try {
        outcome = await this.http.once("GET", url, { query, timeout, signal: this.signal });
      } catch (error) {
        if (!isTemporary(error)) throw withUrl(error, url);
        timeout = retryTimeout(this.pollTimeout, error, this.failures);
        if (await this.pause(error)) continue;
        throw new ReplyTimeoutError(url, error);
      }
      if (outcome.reply) return decode(outcome.reply, Object.fromEntries(new URLSearchParams(url.split("?")[1])));
      url = outcome.url;
      if (!this.timeLeft) throw new ReplyTimeoutError(url);
      timeout = this.pollTimeout;
      this.failures = 0;
      await sleep(Math.max(nextPollAt - performance.now(), 0), this.signal);
    }
  }

  private async write(path: string, request: Request, hasKey: boolean): Promise<Json> {
    let unknown: SluiceError | undefined;
    for (;;) {
      const timeout = Math.min(this.http.timeout, this.timeLeft + RESPONSE_GRACE_MS);
      try {
        if (!hasKey && this.http.isNodeInDoubt) await this.http.checkNode(timeout);
        return await this.http.once("POST", path, { ...request, timeout });
      } catch (error) {
        if (!(error instanceof SluiceError)) throw error;
        if (mayBeWritten(error)) unknown = new SluiceError({ ...error.problem, code: "outcome_unknown" });
        const isSafeToRepeat = hasKey || !unknown;
        if (isTemporary(error) && isSafeToRepeat && (await this.pause(error))) continue;
        // A later refusal does not prove that an earlier attempt has failed.
        throw unknown ? Object.assign(unknown, { cause: error }) : error;
      }
    }
  }

  private get timeLeft(): number {
    return Math.max(Math.ceil(this.deadline - performance.now()), 0);
  }

  /** Waits before the next attempt. Returns `false` if there is no time for one. */
  private async pause(error: SluiceError): Promise<boolean> {
    if (error.retry_after_ms >= this.timeLeft) return false;
    await sleep(Math.min(this.http.announceRetry(error, this.failures++), this.timeLeft), this.signal);
    return true;
  }
}

/** The URL tells the caller that the request is stored. */
const withUrl = (error: unknown, url: string) =>
  error instanceof SluiceError ? new SluiceError({ ...error.problem, url }) : error;
