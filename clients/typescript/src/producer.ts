/** Gives each call of `produce` to its sender, and limits what waits. */

import { Call } from "./call.js";
import { describe, SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { KeyedSender } from "./keyed-sender.js";
import { RecordSender } from "./record-sender.js";
import { encodeAll, orderingKeys, withoutPlace } from "./records.js";
import { clearTimeout, isWorkerd, setTimeout } from "./runtime.js";
import type { Sender } from "./sender.js";
import { activeContext, traceHeaders } from "./trace.js";
import { TransactionSender, type Writer } from "./transaction-sender.js";
import type { NewRecord, ProduceOptions, Written } from "./types.js";

/** While the unfinished calls have this length of JSON, new ones are refused. */
const MAX_UNFINISHED_LENGTH = 64 * 1024 * 1024;
/** A small call counts as this much, because of the memory that it needs besides its records. */
const MIN_CALL_LENGTH = 512;
/** A longer timer would fire at once. */
const MAX_TIMER_MS = 2 ** 31 - 1;

export class Producer {
  private readonly senders = new Map<string, Sender>();
  private readonly idleWriters = new Map<string, Writer[]>();
  private unfinishedLength = 0;

  constructor(private readonly http: Http) {}

  async produce(topic: string, records: NewRecord | readonly NewRecord[], options: ProduceOptions): Promise<Written[]> {
    const { retry_ms = 120_000, signal, ...senderOptions } = options;
    if (options.exactly_once && options.resend_unknown) {
      throw new TypeError("resend_unknown allows duplicates, so it cannot be combined with exactly_once");
    }
    checkKey(options);
    if (typeof retry_ms !== "number" || Number.isNaN(retry_ms)) throw new TypeError("retry_ms must be a number");
    if (signal !== undefined && typeof signal?.addEventListener !== "function") {
      throw new TypeError("signal must be an AbortSignal");
    }
    const list = Array.from(Array.isArray(records) ? records : [records], withoutPlace);
    if (list.some((record) => "topic" in Object(record))) {
      throw new TypeError("a record must not have a topic: that is the first argument of produce");
    }
    const context = activeContext();
    // A repeat in another span must have the same headers.
    let encoded = encodeAll(list, options.idempotency_key ? undefined : traceHeaders(context));
    if (!encoded.length) return [];
    if (options.exactly_once) encoded = encoded.map((record) => withTopic(record, topic));
    // A call without retries has the time for the request before it, and for its own.
    const timeLimit = retry_ms > 0 ? Math.min(retry_ms, MAX_TIMER_MS) : 2 * this.http.timeout;
    const now = performance.now();
    const times = { retriesEndAt: now + retry_ms, endsAt: now + timeLimit };
    const call = new Call(encoded, list.map(orderingKeys), times, context);
    // In workerd, a call that is cancelled with its request would count for ever.
    const length = isWorkerd ? 0 : Math.max(call.length, MIN_CALL_LENGTH);
    if (this.unfinishedLength >= MAX_UNFINISHED_LENGTH) {
      const detail = "not sent, because 64 MiB of earlier calls are unfinished. Await them before you produce more";
      call.fail(new SluiceError({ code: "overloaded", detail }));
      return call.promise;
    }
    if (signal?.aborted) {
      call.giveUp(abortedBy(signal));
      return call.promise;
    }
    const sender = this.addToSender(call, topic, senderOptions);
    if (signal) watchSignal(signal, call);
    const timer = setTimeout(() => call.giveUp("retry_ms has passed"), timeLimit);
    this.unfinishedLength += length;
    try {
      return await call.promise;
    } finally {
      clearTimeout(timer);
      if (signal) unwatchSignal(signal, call);
      sender.remove(call);
      this.unfinishedLength -= length;
    }
  }

  private addToSender(call: Call, topic: string, options: ProduceOptions): Sender {
    const key = JSON.stringify([topic, Object.entries(options).sort()]);
    const running = this.senders.get(key);
    if (running) {
      running.add(call);
      return running;
    }
    const sender = this.newSender(key, topic, options);
    const close = () => {
      if (this.senders.get(key) === sender) this.senders.delete(key);
    };
    // A write with a key shares its sender with no other.
    if (!options.idempotency_key) this.senders.set(key, sender);
    sender.add(call);
    void sender.run(close);
    // A sender would end with the request that has begun it. Only the calls of this turn certainly belong to that one.
    if (isWorkerd) queueMicrotask(close);
    return sender;
  }

  private newSender(key: string, topic: string, options: ProduceOptions): Sender {
    const { exactly_once, idempotency_key, resend_unknown = false, key_format = "string", ...formats } = options;
    const query = { ...formats, key_format };
    if (idempotency_key) return new KeyedSender(this.http, topic, query, idempotency_key);
    if (!exactly_once) return new RecordSender(this.http, topic, query, resend_unknown);
    const writers = this.idleWriters.get(key) ?? [];
    this.idleWriters.set(key, writers);
    return new TransactionSender(this.http, query, writers);
  }
}

export function checkKey({ idempotency_key: key, exactly_once, resend_unknown }: ProduceOptions): void {
  if (key === undefined) return;
  if (exactly_once || resend_unknown) {
    throw new TypeError("idempotency_key already decides about retries: leave out exactly_once and resend_unknown");
  }
  if (typeof key !== "string" || !/^[ -~]{1,255}$/.test(key)) {
    throw new TypeError(`idempotency_key must be 1 to 255 printable ASCII characters, not ${JSON.stringify(key)}`);
  }
}

/** The calls of a signal share one listener, because Node warns about more than ten. */
const callsBySignal = new WeakMap<AbortSignal, Set<Call>>();

function watchSignal(signal: AbortSignal, call: Call): void {
  const calls = callsBySignal.get(signal) ?? new Set();
  if (!calls.size) signal.addEventListener("abort", abortCalls);
  calls.add(call);
  callsBySignal.set(signal, calls);
}

function unwatchSignal(signal: AbortSignal, call: Call): void {
  const calls = callsBySignal.get(signal);
  calls?.delete(call);
  if (!calls?.size) signal.removeEventListener("abort", abortCalls);
}

function abortCalls(event: Event): void {
  const signal = event.target as AbortSignal;
  for (const call of callsBySignal.get(signal) ?? []) call.giveUp(abortedBy(signal));
}

const abortedBy = (signal: AbortSignal) => `the call was aborted: ${describe(signal.reason)}`;

/** Adds a field to the JSON of a record. */
const withTopic = (record: string, topic: string) => `${record.slice(0, -1)},"topic":${JSON.stringify(topic)}}`;
