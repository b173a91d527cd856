import { GENERATOR_HANDLER, hasCode, isGenerator, RecordError, SluiceError } from "./errors.js";
import { EXIT_TIMEOUT_MS, type Http, pollWait, type Request, randomHex } from "./http.js";
import { ReadAhead } from "./read-ahead.js";
import { decode, nameOf, type Place, placeOf } from "./records.js";
import { hostName, nodeProcess } from "./runtime.js";
import type { Stop } from "./stop.js";
import { handleInTrace } from "./trace.js";
import type { ConsumeOptions, Json, KafkaRecord, Subscription } from "./types.js";

/** The time between two commits during slow work. */
const COMMIT_INTERVAL_MS = 5_000;
/** With `until`, how long a poll waits before the node checks whether the group has caught up. */
const CAUGHT_UP_CHECK_MS = 500;
// Without `max_records`, a poll asks for what the handler finishes in `QUICK_WORK_MS`, within these limits.
const USUAL_RECORDS = 500;
const MOST_RECORDS = 2_000;
const QUICK_WORK_MS = 100;

/** A member of a consumer group. */
export class Session {
  protected readonly http: Http;
  private readonly spec: object;
  private readonly path: string;
  protected readonly pollBody;
  private readonly pollTimeout: number;
  protected cursor?: string;
  private readonly readAhead: ReadAhead;
  /** The cursor of the last response that is processed, if reading ahead has left it uncommitted. */
  private uncommittedCursor?: string;
  /** The record whose handler has failed. */
  protected failedAt?: Place;
  private stopRenewal?: () => void;
  /** The last processed record of each partition, unless it is committed. */
  private readonly processed = new Map<string, Place>();
  private committing?: Promise<Json>;
  private mayExist = false;
  private wasCaughtUp = false;

  constructor(
    http: Http,
    protected readonly stop: Stop,
    topics: Subscription,
    protected readonly options: ConsumeOptions,
  ) {
    this.http = http.forSession();
    const { group, signal, max_records = USUAL_RECORDS, max_bytes_total, until, ...others } = options;
    // With an id, subscribe can be repeated.
    const { consumer_id = defaultId(), value_format = "json" } = others;
    this.spec = { ...others, consumer_id, value_format, group_id: group, ...subscriptionFields(topics) };
    this.path = `/api/consumers/${encodeURIComponent(consumer_id)}`;
    this.pollTimeout = http.pollTimeout(options.session_timeout_ms ?? 30_000);
    const timeout_ms = until ? CAUGHT_UP_CHECK_MS : pollWait(this.pollTimeout);
    const check_caught_up = until && true;
    this.pollBody = { commit: true, timeout_ms, max_records, max_bytes_total, check_caught_up, after: this.cursor };
    this.readAhead = new ReadAhead(this.http, this.path, this.pollTimeout);
  }

  /** Yields the records of each poll, which then count as processed, until the stop. Then it leaves the group. */
  async *polls(): AsyncGenerator<KafkaRecord[]> {
    try {
      while (!this.stop.isSet) {
        const response = await this.stop.interrupts((signal) => this.poll(signal));
        if (!response || this.stop.isSet) return;
        const timeout = Math.min((this.options.session_timeout_ms ?? 30_000) / 4, EXIT_TIMEOUT_MS);
        const renew = (signal: AbortSignal) => this.commitProcessed("once", { signal, timeout });
        this.stopRenewal = this.http.repeat(Math.min(timeout, COMMIT_INTERVAL_MS), renew);
        yield response.records.map((record: unknown) => decode(record, this.options));
      }
    } finally {
      await this.close();
    }
  }

  async *oneByOne(): AsyncGenerator<KafkaRecord> {
    let current: Place | undefined;
    try {
      for await (const records of this.polls()) {
        const began = performance.now();
        for (const record of records) {
          current = placeOf(record);
          yield record;
          this.markProcessed(current);
          current = undefined;
          await this.stop.letEventsRun();
          if (this.stop.isSet) break;
        }
        if (records.length && !this.options.max_records) {
          const fitting = fittingCount(records.length, began, QUICK_WORK_MS);
          this.pollBody.max_records = Math.min(Math.max(fitting, USUAL_RECORDS), MOST_RECORDS);
        }
      }
    } finally {
      // A generator cannot see the exception of its loop, or tell it from `break`.
      if (current && !this.failedAt) this.http.log(`the loop has ended at ${nameOf(current)}, which comes again`);
    }
  }

  async forEach(handler: (record: KafkaRecord) => unknown): Promise<void> {
    for await (const record of this.oneByOne()) {
      const place = placeOf(record);
      let result: Json;
      try {
        result = await handleInTrace(handler, record);
      } catch (cause) {
        this.failedAt = place;
        throw new RecordError(place, cause);
      }
      if (isGenerator(result)) throw new TypeError(GENERATOR_HANDLER);
    }
  }

  markProcessed(place: Place): void {
    this.processed.set(`${place.topic}/${place.partition}`, place);
  }

  private async poll(signal: AbortSignal): Promise<Json> {
    await this.endRenewal();
    let response = await this.takeReadAhead(signal);
    while (!response) {
      this.cursor ??= await this.subscribe(signal);
      response = await this.consume(signal);
    }
    for (const gap of response.gaps ?? []) this.http.log("Kafka has deleted records that the group had not read", gap);
    // Polls grow only for a fast handler of single records.
    const isFast = !this.options.max_records && this.pollBody.max_records > USUAL_RECORDS;
    if (isFast && this.readAhead.isUsefulAfter(response.records.length)) {
      await this.readAhead.begin({ ...this.pollBody, after: this.cursor });
    }
    return response;
  }

  private async takeReadAhead(signal: AbortSignal): Promise<Json> {
    // If the stop interrupts a poll that commits, the last commit must not be older than that one.
    if (this.uncommittedCursor) this.moveTo(this.cursor, { uncommitted: this.cursor });
    const response = await this.readAhead.take(signal);
    if (!response) return;
    this.readAhead.noteResponse(response.records.length, { hasCommitted: false });
    this.moveTo(response.cursor, { uncommitted: this.cursor });
    return response;
  }

  private async consume(signal: AbortSignal): Promise<Json> {
    this.pollBody.after = this.cursor;
    const request = { body: this.pollBody, signal, timeout: this.pollTimeout, isBulkRead: true };
    const response = await this.advance("consume", request);
    this.readAhead.noteResponse(response?.records.length ?? 0, { hasCommitted: true });
    // The second poll has committed the cursor of the first, which can have passed filtered records.
    if (response?.caught_up && this.wasCaughtUp) this.stop.set();
    this.wasCaughtUp = Boolean(response?.caught_up);
    return response;
  }

  private async close(): Promise<void> {
    this.readAhead.discard();
    await this.endRenewal();
    if (!this.mayExist) return;
    let query = {};
    await this.http.atExit("commit", async (limits) => {
      if (this.uncommittedCursor || this.processed.size) await this.commitProcessed("call", limits);
      const { topic, partition, offset } = this.failedAt ?? {};
      // An operator who skips the record would drop those before it.
      if (this.processed.has(`${topic}/${partition}`)) return;
      query = { failed_topic: topic, failed_partition: partition, failed_offset: offset };
    });
    // If no node has responded yet, the program should not wait for one.
    const send = this.cursor ? "call" : "once";
    await this.http.atExit("leave the group", (limits) => this.http[send]("DELETE", this.path, { ...limits, query }));
  }

  private async subscribe(signal: AbortSignal): Promise<string> {
    this.mayExist = true;
    try {
      return (await this.http.call("POST", "/api/consumers/subscribe", { body: this.spec, signal })).cursor;
    } catch (error) {
      // After `consumer_exists`, the session is that of another program.
      if (error instanceof SluiceError) this.mayExist = false;
      throw error;
    }
  }

  /** Sends a request whose response has the next cursor. Returns nothing if the session has ended. */
  protected async advance(action: string, request: Request): Promise<Json> {
    const response = await this.http.call("POST", `${this.path}/${action}`, request).catch((error) => {
      if (!hasCode(error, "consumer_not_found")) throw error;
      this.http.log("the session has ended: subscribing again");
    });
    this.moveTo(response?.cursor);
    return response;
  }

  private moveTo(cursor?: string, { uncommitted }: { uncommitted?: string } = {}): void {
    // These offsets belong to the old cursor. After a seek or a rebalance, they could skip records of the new one.
    this.processed.clear();
    this.cursor = cursor;
    this.uncommittedCursor = uncommitted;
  }

  /** Also renews the session, even if there is nothing to commit. */
  private async commitProcessed(sendCommit: "once" | "call", limits: Request): Promise<void> {
    const { cursor, uncommittedCursor } = this;
    const processed = new Map(this.processed);
    await this.http.call("GET", `${this.path}/position`, limits);
    if (uncommittedCursor) {
      await this.commit(sendCommit, { ...limits, body: { cursor: uncommittedCursor } });
      if (this.uncommittedCursor === uncommittedCursor) this.uncommittedCursor = undefined;
    }
    if (!processed.size) return;
    const up_to = Object.create(null);
    for (const { topic, partition, offset } of processed.values()) {
      up_to[topic] = { ...up_to[topic], [partition]: offset + 1 };
    }
    const offsets = await this.commit(sendCommit, { ...limits, body: { cursor, up_to } });
    for (const [key, place] of processed) {
      if (this.processed.get(key) === place && offsets[place.topic]?.[place.partition]) this.processed.delete(key);
    }
  }

  /** Returns the offsets that are committed. */
  private async commit(send: "once" | "call", request: Request): Promise<Json> {
    this.committing = this.http[send]("POST", `${this.path}/commit`, request);
    const { offsets } = await this.committing.catch((error) => {
      // After a rebalance, the new owners of the partitions read these records again.
      if (!hasCode(error, "partition_not_assigned")) throw error;
      return { offsets: {} };
    });
    return offsets;
  }

  private async endRenewal(): Promise<void> {
    // A commit that is interrupted could arrive after the next one, and undo it.
    await this.committing?.catch(() => {});
    this.stopRenewal?.();
  }
}

/** Returns how many records fit into `ms`, if `handled` have taken the time since `began`. */
export const fittingCount = (handled: number, began: number, ms: number) =>
  Math.floor((handled * ms) / (performance.now() - began));

function subscriptionFields(topics: Subscription): object {
  if (typeof topics === "string" || Array.isArray(topics)) return { topics: [topics].flat() };
  // A RegExp is refused, because it matches parts of a name, and the node matches whole names.
  if (typeof topics?.pattern !== "string") {
    throw new TypeError('the topics must be a name, an array of names, or a pattern such as { pattern: "orders-.*" }');
  }
  return { topic_pattern: topics.pattern };
}

/** Has at most 64 characters. The names of pods differ at their end. */
function defaultId(): string {
  return `${nodeProcess ? `${hostName().slice(-44)}-${nodeProcess.pid}` : "browser"}-${randomHex(4)}`;
}
