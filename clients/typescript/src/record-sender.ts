import { type Call, expire, type Result, written } from "./call.js";
import { isTemporary, mayBeWritten, SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { bodyWith } from "./records.js";
import { blamedCalls, isRefusal } from "./refusals.js";
import { Sender, SHARED_RECORDS, SLOW_REQUEST_MS } from "./sender.js";
import type { Json } from "./types.js";

/** Without this, a partition without a leader would hold up the results for all others. */
const HEADERS = { "x-wait-for-leader": "false" };

/** Writes without transactions, so that each record has its own result. */
export class RecordSender extends Sender {
  protected readonly maxOpenRequests = 4;
  protected readonly path: string;
  private failedRequests = 0;

  constructor(
    http: Http,
    topic: string,
    protected readonly query: object,
    private readonly resendsUnknown: boolean,
  ) {
    super(http);
    this.path = `/api/topics/${encodeURIComponent(topic)}/produce`;
  }

  protected async send(calls: Call[]): Promise<void> {
    try {
      // If the node itself is why the other requests are slow, these calls would be lost with them.
      if (this.openRequests.size > 1) await this.http.checkNode(SLOW_REQUEST_MS);
      else if (this.http.isNodeInDoubt) await this.http.checkNode();
      // A call that has ended meanwhile was reported as not sent.
      if (calls.some((call) => call.isSettled)) return;
      this.noteResults(calls, await this.request(calls));
      this.failedRequests = 0;
      this.maxCalls = Math.min(2 * this.maxCalls, SHARED_RECORDS);
    } catch (error) {
      if (!(error instanceof SluiceError)) throw error;
      if (isRefusal(error) && calls.length > 1) this.isolateRefused(calls, error);
      else this.failOrPause(calls, error);
    }
  }

  private isolateRefused(calls: Call[], error: SluiceError): void {
    for (const call of calls) call.isInFlight = false;
    const blamed = blamedCalls(calls, error);
    for (const [call, ownError] of blamed) this.applyError(call, ownError);
    // Smaller requests follow, until only the call with the refused record fails.
    if (!blamed.size) this.maxCalls = calls.length >> 1;
  }

  /** After a temporary error of a whole request, all calls wait. */
  private failOrPause(calls: Call[], error: SluiceError): void {
    for (const call of calls) this.applyError(call, error);
    if (!isTemporary(error)) return;
    expire(this.calls, error);
    if ([...this.calls].every((call) => call.isSettled)) return;
    this.pausedUntil = performance.now() + this.http.announceRetry(error, this.failedRequests++);
  }

  /** After temporary errors of single records, only their calls wait, and then share a request again. */
  private noteResults(calls: Call[], results: Result[]): void {
    let start = 0;
    for (const call of calls) {
      const end = start + call.pending.length;
      this.applyResults(call, results.slice(start, end));
      start = end;
    }
    const error = results.find(isTemporary);
    if (!error) return;
    expire(calls, error);
    const retried = calls.filter((call) => !call.isSettled);
    if (!retried[0]) return;
    const retryAt = performance.now() + this.http.announceRetry(error, retried[0].retries);
    for (const call of retried) {
      call.retries++;
      call.retryAt = retryAt;
    }
  }

  /** Throws if the response does not have a result for each record. */
  protected async request(calls: Call[]): Promise<Result[]> {
    const records = calls.flatMap((call) => call.pending.map((index) => call.records[index] as string));
    const resultsOf = (entries: Json[], retry_after_ms = 0) => {
      if (entries?.length !== records.length) {
        throw new SluiceError({ code: "outcome_unknown", detail: "the response lacks a result for each record" });
      }
      return entries.map((entry) => (entry.error ? new SluiceError(entry.error, retry_after_ms) : written(entry)));
    };
    try {
      const request = { body: bodyWith(records), query: this.query, headers: HEADERS };
      const response = await this.post(calls, this.path, request);
      return resultsOf(response.offsets);
    } catch (error) {
      if (!(error instanceof SluiceError && Array.isArray(error.problem.offsets))) throw error;
      return resultsOf(error.problem.offsets, error.retry_after_ms);
    }
  }

  private applyError(call: Call, error: SluiceError): void {
    this.applyResults(call, Array(call.pending.length).fill(error));
  }

  private applyResults(call: Call, results: Result[]): void {
    call.isInFlight = false;
    const retried: number[] = [];
    for (const [position, index] of call.pending.entries()) {
      const result = results[position] as Result;
      // A later refusal does not prove that an earlier attempt has failed.
      const staysUnknown = result instanceof SluiceError && isUnknown(call.results[index]);
      if (!staysUnknown) call.results[index] = result;
      if (isTemporary(result) && (this.resendsUnknown || !isUnknown(result))) retried.push(index);
    }
    call.pending = retried;
    if (!retried.length) call.settle();
  }
}

const isUnknown = (result?: Result) => result instanceof SluiceError && mayBeWritten(result);
