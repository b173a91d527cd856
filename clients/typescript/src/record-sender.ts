import { isTemporary, mayBeWritten, SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { bodyWith } from "./records.js";
import { type Call, halves, isRefusal, Sender, written } from "./sender.js";
import { inContextOf } from "./trace.js";
import type { Json, Written } from "./types.js";

type Result = Written | SluiceError;

/** Writes without transactions, so that each record has its own result. */
export class RecordSender extends Sender {
  private failedAttempts = 0;

  constructor(
    private readonly http: Http,
    private readonly topic: string,
    private readonly query: object,
    private readonly resendsUnknown: boolean,
  ) {
    super();
  }

  protected async send(calls: Call[]): Promise<void> {
    const error = await this.attempt(calls);
    if (!error) {
      this.failedAttempts = 0;
      return;
    }
    // Newer calls join the retry, so that they still get through while one partition is unavailable.
    this.waiting.unshift(...calls.filter((call) => !call.isSettled));
    this.expireWaiting(error);
    if (this.waiting.length) await this.http.pause(error, this.failedAttempts++);
  }

  /** Returns a temporary error, if there was one. Halves a refused request until only the calls to blame fail. */
  private async attempt(calls: Call[]): Promise<SluiceError | undefined> {
    const records = calls.flatMap((call) => call.pending.map((index) => call.records[index] as string));
    let results: Result[];
    try {
      results = await inContextOf(calls, () => this.post(records));
    } catch (error) {
      if (!(error instanceof SluiceError)) throw error;
      if (isRefusal(error) && calls.length > 1) {
        const [first, second] = halves(calls);
        return (await this.attempt(first)) ?? this.attempt(second);
      }
      results = records.map(() => error);
    }
    if (results.some((result) => !(result instanceof SluiceError))) this.failedAttempts = 0;
    let start = 0;
    for (const call of calls) {
      const end = start + call.pending.length;
      this.applyResults(call, results.slice(start, end));
      start = end;
    }
    return results.find(isTemporary);
  }

  /** Throws if the response does not have a result for each record. */
  private async post(records: string[]): Promise<Result[]> {
    const resultsOf = (entries: Json[], retry_after_ms = 0) =>
      entries.map((entry) => (entry.error ? new SluiceError(entry.error, retry_after_ms) : written(entry)));
    const path = `/api/topics/${encodeURIComponent(this.topic)}/produce`;
    await this.http.checkNode();
    try {
      const response = await this.http.once("POST", path, { body: bodyWith(records), query: this.query });
      return resultsOf(response.offsets);
    } catch (error) {
      if (!(error instanceof SluiceError && Array.isArray(error.problem.offsets))) throw error;
      return resultsOf(error.problem.offsets, error.retry_after_ms);
    }
  }

  private applyResults(call: Call, results: Result[]): void {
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
