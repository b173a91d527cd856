import {
  describe,
  GENERATOR_HANDLER,
  hasCode,
  isGenerator,
  RecordError,
  Reject,
  SluiceError,
  verdictOf,
} from "./errors.js";
import { EXIT_TIMEOUT_MS, type Http } from "./http.js";
import { Origin } from "./origin.js";
import { bodyWith, encodeAll, nameOf, type Place, placeOf } from "./records.js";
import { fittingCount, Session } from "./session.js";
import type { Stop } from "./stop.js";
import { follow } from "./stream.js";
import { handleInTrace } from "./trace.js";
import type { Json, KafkaRecord, Output, Subscription, TransformOptions } from "./types.js";

/** The work for one transaction. A transaction commits a whole poll, so slow work needs small polls. */
const TRANSACTION_WORK_MS = 2_000;
/** How long a transformer that must stop still tries to complete its poll. */
const TRANSACTION_GRACE_MS = 5_000;
/** How long it tries to commit the records before one that has failed. They may have moved to another member. */
const FAILURE_GRACE_MS = 30_000;
/** The errors for which one output record is to blame, and not its topic. */
const RECORD_CODES = ["invalid_record", "record_too_large", "schema_mismatch"];

type Handler = (record: KafkaRecord) => Output | Promise<Output>;

/** What has become of one input record. */
interface Result {
  place: Place;
  output: string[];
  error?: RecordError;
  isDeadLetter?: boolean;
}

/**
 * A session that commits only in transactions, together with its output. To commit only the records before
 * one that has failed, it repeats their poll with a lower `max_records`.
 */
export class Transformer extends Session {
  private readonly maxRecords = this.pollBody.max_records;
  private readonly formats: object;
  private readonly deadLetterTopic?: string;
  private failure?: Result;
  private beforeFailure = new Map<string, Place>();
  private giveUpAt = Infinity;

  constructor(http: Http, stop: Stop, topics: Subscription, options: TransformOptions) {
    const { output, dead_letter_topic, ...input } = options;
    super(http, stop, topics, input);
    this.pollBody.commit = false;
    this.pollBody.max_records = 1;
    this.formats = { ...output, key_format: output?.key_format ?? "string" };
    this.deadLetterTopic = dead_letter_topic;
  }

  /** @throws {RecordError} for a record that has failed, when those before it are committed. */
  async run(handler: Handler): Promise<void> {
    for await (const records of this.polls()) {
      const results = await this.handleAll(records, handler);
      if (results) await this.stop.interrupts((signal) => this.writeAndCommit(results, signal), EXIT_TIMEOUT_MS);
      if (!this.failure || (this.beforeFailure.size && performance.now() < this.giveUpAt)) continue;
      const { place } = this.failure;
      const isBefore = ({ topic, partition }: Place) => topic === place.topic && partition === place.partition;
      if (![...this.beforeFailure.values()].some(isBefore)) this.failedAt = place;
      break;
    }
    if (this.failure) throw this.failure.error;
  }

  /** Also fits the next poll to the speed of the work. Returns nothing if the stop has interrupted it. */
  private async handleAll(records: KafkaRecord[], handler: Handler): Promise<Result[] | undefined> {
    const began = performance.now();
    const results: Result[] = [];
    for (const record of records) {
      if (performance.now() > (this.stop.since ?? Infinity) + TRANSACTION_GRACE_MS) return;
      if (this.failure && nameOf(this.failure.place) === nameOf(record)) return [...results, this.failure];
      const result: Result = { place: placeOf(record), output: [] };
      results.push(result);
      let output: Json;
      try {
        output = await handleInTrace(handler, record);
        result.output = encodeAll(output, undefined, Origin.of(record));
      } catch (cause) {
        if (isGenerator(output)) throw new TypeError(GENERATOR_HANDLER);
        result.error = new RecordError(result.place, cause);
        if (!this.deadLetterTopicFor(result)) return results;
      }
      await this.stop.letEventsRun();
    }
    if (records.length) {
      const fitting = fittingCount(records.length, began, TRANSACTION_WORK_MS);
      this.pollBody.max_records = Math.min(Math.max(fitting, 1), this.maxRecords);
    }
    return results;
  }

  private async writeAndCommit(results: Result[], signal: AbortSignal): Promise<void> {
    for (const [index, result] of results.entries()) {
      if (!result.error) continue;
      const topic = this.deadLetterTopicFor(result);
      if (!topic) return this.goBack(result, results.slice(0, index));
      result.output = await this.deadLetter(topic, result.error, signal);
      result.error = undefined;
      result.isDeadLetter = true;
    }
    const records = results.flatMap((result) => result.output);
    const body = bodyWith(records, { cursor: this.cursor });
    try {
      // Whatever the outcome is, the cursor of the response continues at the right place.
      const response = await this.advance("transaction", { body, query: this.formats, signal });
      if (!this.failure) return;
      if (response && response.outcome !== "superseded") {
        for (const { place } of results) this.beforeFailure.delete(nameOf(place));
      }
      this.pollBody.max_records = this.beforeFailure.size;
    } catch (error) {
      if (!(error instanceof SluiceError && RECORD_CODES.includes(error.code))) throw error;
      const refused = results.flatMap((result) => result.output.map(() => result))[error.problem.record as number];
      if (!refused) throw error;
      refused.error = new RecordError(refused.place, error);
      return this.writeAndCommit(results, signal);
    }
  }

  /** Returns nothing if the failure of this record must end the call. */
  private deadLetterTopicFor(result: Result): string | undefined {
    // A pattern can match the dead letter topic. Its records would then be copied to it without end.
    const isDeadLetter = result.isDeadLetter || result.place.topic === this.deadLetterTopic;
    return isDeadLetter ? undefined : this.deadLetterTopic;
  }

  private goBack(failure: Result, before: Result[]): void {
    this.failure = failure;
    this.beforeFailure = new Map(before.map(({ place }) => [nameOf(place), place]));
    this.giveUpAt = Math.min(this.giveUpAt, performance.now() + FAILURE_GRACE_MS);
    this.cursor = this.pollBody.after;
    this.pollBody.max_records = before.length;
  }

  private async deadLetter(topic: string, error: RecordError, signal: AbortSignal): Promise<string[]> {
    const { cause } = error;
    this.http.log(`${nameOf(error)} becomes a dead letter`, cause);
    const original = await this.readBytes(error, signal);
    const added = {
      group: this.options.group,
      reason: verdictOf(cause) instanceof Reject ? "rejected" : "failed",
      detail: describe(cause),
      ...placeOf(error),
      ...(original ? { timestamp: original.timestamp } : { omitted: "record" }),
    };
    const { key = null, value = null, headers = {}, all_headers } = original ?? {};
    for (const [name, each] of Object.entries(added)) if (each !== null) headers[`sluice-${name}`] = `${each}`;
    // The API refuses a record that has neither.
    const isEmpty = key === null && value === null;
    const deadLetter = { topic, key, value: isEmpty ? new Uint8Array() : value, headers, all_headers };
    return encodeAll(deadLetter);
  }

  /** Decoding has lost the exact bytes. Returns nothing if Kafka has deleted the record since. */
  private async readBytes({ topic, partition, offset }: Place, signal: AbortSignal): Promise<KafkaRecord | undefined> {
    const range = { partitions: `${partition}`, offsets: `${partition}:${offset}`, until: "end" } as const;
    const formats = { key_format: "binary", value_format: "binary" } as const;
    const records = follow(this.http, [topic], { ...range, ...formats, signal, on_gap: () => {} });
    try {
      for await (const record of records) return record.offset === offset ? record : undefined;
    } catch (error) {
      if (!hasCode(error, "offset_out_of_range")) throw error;
    }
    signal.throwIfAborted();
  }
}
