/** Gives each call of `produce` to its sender, and limits what waits. */

import { SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { RecordSender } from "./record-sender.js";
import { encodeAll } from "./records.js";
import { isWorkerd } from "./runtime.js";
import { Call, type Sender } from "./sender.js";
import { activeContext, traceHeaders } from "./trace.js";
import { TransactionSender, type Writer } from "./transaction-sender.js";
import type { NewRecord, ProduceOptions, Written } from "./types.js";

/** While the unfinished calls have this length of JSON, new ones are refused. */
const MAX_UNFINISHED_LENGTH = 64 * 1024 * 1024;
/** A small call counts as this much, because of the memory that it needs besides its records. */
const MIN_CALL_LENGTH = 512;

export class Producer {
  private readonly senders = new Map<string, Sender>();
  private readonly idleWriters = new Map<string, Writer[]>();
  private unfinishedLength = 0;

  constructor(private readonly http: Http) {}

  async produce(topic: string, records: NewRecord | readonly NewRecord[], options: ProduceOptions): Promise<Written[]> {
    const { retry_ms = 120_000, ...senderOptions } = options;
    if (options.exactly_once && options.resend_unknown) {
      throw new TypeError("resend_unknown allows duplicates, so it cannot be combined with exactly_once");
    }
    if ([records].flat().some((record) => Object.hasOwn(record ?? {}, "topic"))) {
      throw new TypeError("a record must not have a topic: that is the first argument of produce");
    }
    const context = activeContext();
    let encoded = encodeAll(records, traceHeaders(context));
    if (!encoded.length) return [];
    if (options.exactly_once) encoded = encoded.map((record) => withTopic(record, topic));
    const call = new Call(encoded, performance.now() + retry_ms, context);
    // In workerd, a call that is cancelled with its request would count for ever.
    const length = isWorkerd ? 0 : Math.max(call.length, MIN_CALL_LENGTH);
    if (this.unfinishedLength >= MAX_UNFINISHED_LENGTH) {
      const detail = "not sent, because 64 MiB of earlier calls are unfinished. Await them before you produce more";
      call.fail(new SluiceError({ code: "overloaded", detail }));
      return call.promise;
    }
    this.unfinishedLength += length;
    try {
      this.addToSender(call, topic, senderOptions);
      return await call.promise;
    } finally {
      this.unfinishedLength -= length;
    }
  }

  private addToSender(call: Call, topic: string, options: ProduceOptions): void {
    const key = JSON.stringify([topic, Object.entries(options).sort()]);
    const running = this.senders.get(key);
    if (running) {
      running.add(call);
      return;
    }
    const sender = this.newSender(key, topic, options);
    const close = () => {
      if (this.senders.get(key) === sender) this.senders.delete(key);
    };
    this.senders.set(key, sender);
    sender.add(call);
    void sender.run(close);
    // A sender would end with the request that has begun it. Only the calls of this turn certainly belong to that one.
    if (isWorkerd) queueMicrotask(close);
  }

  private newSender(key: string, topic: string, options: ProduceOptions): Sender {
    const { exactly_once, resend_unknown = false, key_format = "string", ...formats } = options;
    const query = { ...formats, key_format };
    if (!exactly_once) return new RecordSender(this.http, topic, query, resend_unknown);
    const writers = this.idleWriters.get(key) ?? [];
    this.idleWriters.set(key, writers);
    return new TransactionSender(this.http, query, writers);
  }
}

/** Adds a field to the JSON of a record. */
const withTopic = (record: string, topic: string) => `${record.slice(0, -1)},"topic":${JSON.stringify(topic)}}`;
