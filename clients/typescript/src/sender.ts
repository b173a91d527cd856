/** Lets concurrent calls of `produce` share requests. */

import { ProduceError, SluiceError } from "./errors.js";
import { nextTurn } from "./runtime.js";
import type { TraceContext } from "./trace.js";
import type { Written } from "./types.js";

/** Calls share a request up to these sizes, which are far below the limits of a node. */
const SHARED_LENGTH = 500_000;
const SHARED_RECORDS = 2_000;

/** One call of `produce`. */
export class Call {
  /** The length of the JSON of its records. */
  readonly length: number;
  /** The result of the last attempt for each record. It is empty before the first one. */
  readonly results: (Written | SluiceError)[] = [];
  /** The indexes of the records that must still be sent. */
  pending: number[];
  isSettled = false;
  readonly promise: Promise<Written[]>;
  private resolve!: (results: Written[]) => void;
  private reject!: (error: unknown) => void;

  constructor(
    readonly records: string[],
    /** When its retries end, by `performance.now()`. */
    readonly deadline: number,
    readonly context: TraceContext,
  ) {
    this.length = records.reduce((sum, record) => sum + record.length, 0);
    this.pending = records.map((_, index) => index);
    this.promise = new Promise((resolve, reject) => {
      this.resolve = resolve;
      this.reject = reject;
    });
  }

  /** Whether it has no time for another attempt after this error. */
  isLate(error: SluiceError): boolean {
    return performance.now() + error.retry_after_ms >= this.deadline;
  }

  settle(results = this.results): void {
    this.isSettled = true;
    if (results.some((result) => result instanceof SluiceError)) this.reject(new ProduceError(results));
    else this.resolve(results as Written[]);
  }

  /** Gives all records this error. */
  fail(cause: unknown): void {
    this.isSettled = true;
    this.reject(cause instanceof SluiceError ? new ProduceError(this.records.map(() => cause)) : cause);
  }
}

/**
 * The calls with one topic and the same options. One request is in flight at a time, which keeps their order. The
 * calls that arrive meanwhile share the next one.
 */
export abstract class Sender {
  protected waiting: Call[] = [];

  add(call: Call): void {
    this.waiting.push(call);
  }

  /** Sends until no call waits, and then calls `onIdle` at once. */
  async run(onIdle: () => void): Promise<void> {
    while (this.waiting.length) {
      const calls = this.takeCalls();
      try {
        await this.send(calls);
      } catch (error) {
        for (const call of calls) call.fail(error);
      }
      await nextTurn();
    }
    onIdle();
  }

  /** Settles each call, or puts it back into `waiting`. */
  protected abstract send(calls: Call[]): Promise<void>;

  /** Fails the waiting calls that have no time for an attempt after this error. */
  protected expireWaiting(error: SluiceError): void {
    const detail = `not sent, because of an earlier call's ${error.message}`;
    const unsent = new SluiceError({ code: "unreachable", detail });
    for (const call of this.waiting.filter((each) => each.isLate(error))) {
      if (call.results.length) call.settle();
      else call.fail(unsent);
    }
    this.waiting = this.waiting.filter((call) => !call.isSettled);
  }

  private takeCalls(): Call[] {
    let count = 0;
    let length = 0;
    let records = 0;
    for (const call of this.waiting) {
      length += call.length;
      records += call.records.length;
      if (count > 0 && (length > SHARED_LENGTH || records > SHARED_RECORDS)) break;
      count++;
    }
    return this.waiting.splice(0, count);
  }
}

/** Whether a request was refused as a whole, and the records of only one of its calls may be to blame. */
export function isRefusal(error: unknown): error is SluiceError {
  if (!(error instanceof SluiceError)) return false;
  return [400, 413, 422].includes(error.status ?? 0) || error.code === "partition_not_found";
}

export function halves(calls: Call[]): [first: Call[], second: Call[]] {
  const middle = calls.length >> 1;
  return [calls.slice(0, middle), calls.slice(middle)];
}

export function written({ partition = null, offset = null, timestamp = null }): Written {
  return { partition, offset, timestamp };
}
