import { GENERATOR_HANDLER } from "./errors.js";
import { Http } from "./http.js";
import * as rules from "./options.js";
import { Producer } from "./producer.js";
import { decode, placeOf } from "./records.js";
import { addressReply } from "./reply.js";
import { Exchange } from "./request.js";
import { setTimeout } from "./runtime.js";
import { Session } from "./session.js";
import { Stop, setBySignals } from "./stop.js";
import { follow } from "./stream.js";
import { Transformer } from "./transformer.js";
import type {
  ClientOptions,
  ConsumeOptions,
  Json,
  KafkaRecord,
  Message,
  NewRecord,
  Output,
  Page,
  PageOptions,
  ProduceOptions,
  ReceivedRequest,
  ReplyOptions,
  RequestOptions,
  StreamOptions,
  StreamRecord,
  Subscription,
  TransformOptions,
  WaitOptions,
  WorkOptions,
  Written,
} from "./types.js";
import { Worker } from "./worker.js";

type Records = NewRecord | readonly NewRecord[];
// The overloads of `produce` are generic only for stubs. TypeScript ignores type parameters when it compares
// overloads, so a stub can have either signature instead of both.
type ResultOf<Input> = Input extends readonly unknown[] ? Written[] : Written;

/** A consumer, worker or stream that the client can stop, until `end` is called. */
interface RunningCall {
  stop: Stop;
  end: () => Promise<void>;
}

/**
 * Talks to a load balancer, or to the first of several nodes that works.
 *
 * Consumers, workers and streams run until `stop`, or until a SIGINT or SIGTERM for which the program has
 * no listener. They retry temporary errors for ever, and throw `SluiceError` for others. Sessions and
 * messages are renewed by timers, so the work must not block the event loop.
 */
export class Client {
  private readonly http: Http;
  private readonly producer: Producer;
  private readonly stops = new Set<Stop>();
  private isStopped = false;

  constructor(url: string | string[] = "http://localhost:8080", options: ClientOptions = {}) {
    rules.check(options, rules.CLIENT);
    this.http = new Http(url, options);
    this.producer = new Producer(this.http);
  }

  /**
   * Lets all consumers, workers and streams finish their current work, commit, leave and return.
   *
   * Later ones return at once, but `produce` still works. This does not wait, so a handler can call it.
   */
  stop(): void {
    this.isStopped = true;
    for (const stop of this.stops) stop.set();
  }

  /**
   * Writes one record or up to 10,000, and returns when all in-sync replicas have them.
   *
   * Concurrent calls with the same topic and options share requests, and keep the order of each key. Without
   * `exactly_once` or `idempotency_key`, records that were certainly not written are sent again, and are then
   * stored behind the others of their request.
   * @throws {TypeError} for a record that would not be stored as it is. Nothing is written then.
   * @throws {ProduceError} with the result of each record, unless all are written.
   */
  produce<Input extends Records = readonly NewRecord[]>(
    topic: string,
    records: NoInfer<Input>,
    options?: ProduceOptions,
  ): Promise<ResultOf<Input>>;
  produce<Input extends Records = NewRecord>(
    topic: string,
    record: NoInfer<Input>,
    options?: ProduceOptions,
  ): Promise<ResultOf<Input>>;
  async produce(topic: string, records: Records, options: ProduceOptions = {}) {
    rules.check(options, rules.PRODUCE);
    const results = await this.producer.produce(topic, records, options);
    return Array.isArray(records) ? results : results[0];
  }

  /**
   * Writes a record, and returns its reply from `reply_topic`. The record is never stored twice.
   * @throws {ReplyTimeoutError} if it is stored, but has no reply within `wait_ms`.
   * @throws {SluiceError} with `outcome_unknown` if the response to the write is lost. With `idempotency_key`, the
   * write is repeated instead.
   */
  async request<Value = Json>(topic: string, record: NewRecord, options: RequestOptions): Promise<KafkaRecord<Value>> {
    rules.check(options, rules.REQUEST);
    rules.check(options.reply_formats ?? {}, rules.READ_FORMATS);
    return new Exchange(this.http, options).send(topic, record, options);
  }

  /** Continues the wait of `request`, with the `url` of a `ReplyTimeoutError`. It can throw another one. */
  async waitForReply<Value = Json>(url: string, options: WaitOptions = {}): Promise<KafkaRecord<Value>> {
    rules.check(options, rules.WAIT);
    return new Exchange(this.http, options).wait(url);
  }

  /**
   * Writes `record` as the reply to a record or a message, to the topic and partition that its headers name. After a
   * lost response, the reply can be stored twice.
   * @throws {Reject} if `request` lacks these headers.
   */
  async reply(request: ReceivedRequest, record: NewRecord, options: ReplyOptions = {}): Promise<Written> {
    rules.check(options, rules.REPLY);
    const [written] = await this.producer.produce(...addressReply(request, record, options));
    return written as Written;
  }

  /**
   * Calls `handler` for the records of a member of a consumer group, at least once.
   *
   * If the handler throws, the records before this one are committed, and the session leaves its group and
   * tells operators the record.
   * @throws {RecordError} for that record.
   */
  async consume<Value = Json>(
    topics: Subscription,
    handler: (record: KafkaRecord<Value>) => unknown,
    options: ConsumeOptions,
  ): Promise<void> {
    checkHandler(handler);
    rules.check(options, rules.CONSUME);
    const { stop, end } = this.begin(options.signal);
    try {
      await new Session(this.http, stop, topics, options).forEach(handler);
    } finally {
      await end();
    }
  }

  /**
   * Yields the records of a member of a consumer group, at least once.
   *
   * A record counts as processed when the loop asks for the next one. So the record at which the loop
   * ends, by `break` or an exception, comes again. It is logged, and the session leaves its group.
   */
  async *records<Value = Json>(topics: Subscription, options: ConsumeOptions): AsyncGenerator<KafkaRecord<Value>> {
    rules.check(options, rules.CONSUME);
    const { stop, end } = this.begin(options.signal);
    try {
      yield* new Session(this.http, stop, topics, options).oneByOne();
    } finally {
      await end();
    }
  }

  /** As `records`, but yields the 1 to `max_records` records of each poll, and commits them together. */
  async *batches<Value = Json>(topics: Subscription, options: ConsumeOptions): AsyncGenerator<KafkaRecord<Value>[]> {
    rules.check(options, rules.CONSUME);
    const { stop, end } = this.begin(options.signal);
    try {
      const session = new Session(this.http, stop, topics, options);
      for await (const records of session.polls()) {
        const places = records.map(placeOf);
        if (records.length) yield records;
        for (const place of places) session.markProcessed(place);
      }
    } finally {
      await end();
    }
  }

  /**
   * Writes the record or records that `handler` returns for each record, exactly once.
   *
   * The handler can get a record again, but only one of its results is stored. The output of one poll
   * (`max_records`) is at most 10,000 records.
   *
   * A record fails if the handler throws, or if its output is invalid or too large.
   * @throws {RecordError} as `consume` does, unless there is a `dead_letter_topic`.
   */
  async transform<Value = Json>(
    topics: Subscription,
    handler: (record: KafkaRecord<Value>) => Output | Promise<Output>,
    options: TransformOptions,
  ): Promise<void> {
    checkHandler(handler);
    rules.check(options, rules.TRANSFORM);
    rules.check(options.output ?? {}, rules.WRITE);
    const { stop, end } = this.begin(options.signal);
    try {
      await new Transformer(this.http, stop, topics, options).run(handler);
    } finally {
      await end();
    }
  }

  /**
   * Calls `handler` for each message of a queue, for up to `concurrency` at a time.
   *
   * If the handler returns, the message is acknowledged. If it throws `Reject`, the message becomes a
   * dead letter, and after `RetryLater` it comes again without using a delivery. After another error, or
   * after `job_timeout_ms`, it comes again after the queue's backoff, up to its `max_deliveries`. A message
   * whose value does not have `value_format` becomes a dead letter without a call.
   */
  async work<Value = Json>(queue: string, handler: (message: Message<Value>) => unknown, options: WorkOptions = {}) {
    checkHandler(handler);
    rules.check(options, rules.WORK);
    const { stop, end } = this.begin(options.signal);
    await new Worker(this.http, stop, queue, handler, options).run().finally(end);
  }

  /** Cancels a message that `produce` has written. After a lost response, `cancelled` can be `ended`. */
  async cancel(queue: string, topic: string, written: Written): Promise<"cancelled" | "in_flight" | "dead" | "ended"> {
    const body = { topic, partition: written.partition, offset: written.offset, timestamp: written.timestamp };
    return (await this.http.call("POST", `/api/queues/${encodeURIComponent(queue)}/cancel`, { body })).result;
  }

  /** Returns the earliest records from an offset or a time, without a group. */
  async readPage<Value = Json>(topic: string, options: PageOptions = {}): Promise<Page<Value>> {
    rules.check(options, rules.PAGE);
    const { signal, value_format = "json", ...others } = options;
    const request = { query: { ...others, value_format }, signal, isBulkRead: true };
    const page = await this.http.call("GET", `/api/topics/${encodeURIComponent(topic)}/records`, request);
    const records = page.records.map((record: unknown) => decode(record, options));
    return { records, cursor: page.cursor, has_more: page.has_more, gaps: page.gaps ?? [] };
  }

  /** Yields all records of topics, without a group. After a failure, it continues behind the last one. */
  async *stream<Value = Json>(
    topics: string | string[],
    options: StreamOptions = {},
  ): AsyncGenerator<StreamRecord<Value>> {
    rules.check(options, rules.STREAM);
    // An export that returns after a signal would look complete.
    const { stop, end } = this.begin(options.signal, { bySignals: !options.until });
    try {
      for await (const record of follow(this.http, [topics].flat(), { ...options, signal: stop.signal })) {
        yield record;
        await stop.letEventsRun();
      }
    } finally {
      await end();
    }
  }

  private begin(signal?: AbortSignal, { bySignals = true } = {}): RunningCall {
    const stop = new Stop(this.http.log);
    this.stops.add(stop);
    signal?.addEventListener("abort", stop.set);
    const ignoreSignals = bySignals ? setBySignals(stop) : undefined;
    if (this.isStopped || signal?.aborted) stop.set();
    const end = async () => {
      this.stops.delete(stop);
      signal?.removeEventListener("abort", stop.set);
      ignoreSignals?.();
      // A loop that begins the call again must not keep the event loop from running.
      if (stop.isSet) await new Promise((resolve) => setTimeout(resolve));
    };
    return { stop, end };
  }
}

/** Throws for mistakes that would blame a good record, or commit it unprocessed. */
function checkHandler(handler: unknown): void {
  if (typeof handler !== "function") throw new TypeError("the second argument must be the handler, a function");
  if (handler.constructor.name.endsWith("GeneratorFunction")) throw new TypeError(GENERATOR_HANDLER);
}
