/** One call of `produce`, and what is known about each of its records. */

import { ProduceError, SluiceError } from "./errors.js";
import type { OrderingKey } from "./records.js";
import type { TraceContext } from "./trace.js";
import type { Written } from "./types.js";

export type Result = Written | SluiceError;

export interface CallTimes {
  retriesEndAt: number;
  endsAt: number;
}

/** A write in progress. Times are those of `performance.now()`. */
export class Call {
  /** The length of the JSON of its records. */
  readonly length: number;
  /** The result of the last attempt for each record. It is empty before the first one. */
  readonly results: Result[] = [];
  /** The indexes of the records that must still be sent. */
  pending: number[];
  isInFlight = false;
  isSettled = false;
  // The backoff after temporary errors of its own records.
  retries = 0;
  retryAt = 0;
  readonly promise: Promise<Written[]>;
  private resolve!: (results: Written[]) => void;
  private reject!: (error: unknown) => void;

  constructor(
    readonly records: string[],
    private readonly orderingKeys: OrderingKey[][],
    readonly times: CallTimes,
    readonly context: TraceContext,
  ) {
    this.length = records.reduce((sum, record) => sum + record.length, 0);
    this.pending = records.map((_, index) => index);
    this.promise = new Promise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
  }

  get pendingKeys(): OrderingKey[] {
    return this.pending.flatMap((index) => this.orderingKeys[index] as OrderingKey[]);
  }

  /** Whether it has no time for another attempt after this error. */
  isLate(error: SluiceError): boolean {
    return performance.now() + error.retry_after_ms >= this.times.retriesEndAt;
  }

  /** Makes this the result of all pending records, unless another attempt follows. */
  noteError(error: SluiceError): void {
    for (const index of this.pending) this.results[index] = error;
  }

  /** Only the first call counts. The caller gets a copy, which a late response cannot change. */
  settle(results = [...this.results]): void {
    this.isSettled = true;
    if (results.some((result) => result instanceof SluiceError)) this.reject(new ProduceError(results));
    else this.resolve(results as Written[]);
  }

  /** Ends the call now. Records that wait for a retry keep their last error. */
  giveUp(why: string): void {
    if (this.isInFlight) {
      this.noteError(new SluiceError({ code: "outcome_unknown", detail: `no response yet, and ${why}` }));
    } else if (!this.results.length) {
      this.noteError(new SluiceError({ code: "unreachable", detail: `not sent, because ${why}` }));
    }
    this.settle();
  }

  fail(cause: unknown): void {
    if (cause instanceof SluiceError) {
      this.noteError(cause);
      this.settle();
    } else {
      this.isSettled = true;
      this.reject(cause);
    }
  }
}

/** Ends the waiting calls that have no time for an attempt after this error. */
export function expire(calls: Iterable<Call>, error: SluiceError): void {
  for (const call of calls) {
    const isWaiting = !call.isSettled && !call.isInFlight;
    if (isWaiting && call.isLate(error)) call.giveUp(`an earlier call has failed with ${error.message}`);
  }
}

export function written({ partition = null, offset = null, timestamp = null }): Written {
  return { partition, offset, timestamp };
}
