/** Lets concurrent calls of `produce` share requests. */

import type { Call } from "./call.js";
import type { Http, Request } from "./http.js";
import type { OrderingKey } from "./records.js";
import { clearTimeout, nextTurn, setTimeout } from "./runtime.js";
import { inContextOf } from "./trace.js";
import type { Json } from "./types.js";

/** Calls share a request up to these sizes, which are far below the limits of a node. */
const SHARED_LENGTH = 500_000;
export const SHARED_RECORDS = 2_000;
/** After this time, calls with other keys no longer wait for a request. It may be waiting for a dead broker. */
export const SLOW_REQUEST_MS = 1_000;
/** The time between two checks whether the calls that are held back can be sent. */
const HELD_INTERVAL_MS = 100;

/** A request that has its keys until it ends, even if its calls end earlier. */
interface OpenRequest {
  keys: OrderingKey[];
}

/**
 * The calls with one topic and the same options. Those that arrive during a request share the next one. A call is
 * never sent while an earlier one with one of its ordering keys is in another request, or waits for a retry.
 */
export abstract class Sender {
  /** The unfinished calls, in their order. */
  protected readonly calls = new Set<Call>();
  protected abstract readonly maxOpenRequests: number;
  protected maxCalls = SHARED_RECORDS;
  protected pausedUntil = 0;
  protected readonly openRequests = new Set<OpenRequest>();
  private heldKeys = new Set<OrderingKey>();
  private wake = () => {};

  constructor(protected readonly http: Http) {}

  add(call: Call): void {
    this.calls.add(call);
    if (!this.isHeld(call)) this.wake();
  }

  remove(call: Call): void {
    this.calls.delete(call);
  }

  /** Sends until nothing is left, and then calls `onIdle` at once. */
  async run(onIdle: () => void): Promise<void> {
    while (this.calls.size || this.openRequests.size) {
      const calls = this.nextCalls();
      if (calls.length) await waitAtMost(SLOW_REQUEST_MS, this.sendOrFail(calls));
      else await waitAtMost(HELD_INTERVAL_MS, this.nextChange());
      await nextTurn();
    }
    onIdle();
  }

  /** Calls that are not settled afterwards are sent again. */
  protected abstract send(calls: Call[]): Promise<void>;

  /** The calls stay in flight until the subclass notes their results, because a signal can abort them at any `await`. */
  protected post(calls: Call[], path: string, request: Request): Promise<Json> {
    for (const call of calls) call.isInFlight = true;
    const neededBy = Math.max(...calls.map((call) => call.times.endsAt));
    return inContextOf(calls, () => this.http.once("POST", path, { ...request, neededBy }));
  }

  private async sendOrFail(calls: Call[]): Promise<void> {
    const request = { keys: calls.flatMap((call) => call.pendingKeys) };
    this.openRequests.add(request);
    try {
      await this.send(calls);
    } catch (error) {
      for (const call of calls) call.fail(error);
    }
    this.openRequests.delete(request);
    this.wake();
  }

  private nextChange(): Promise<void> {
    return new Promise((resolve) => {
      this.wake = resolve;
    });
  }

  private isHeld(call: Call): boolean {
    return this.heldKeys.size > 0 && call.pendingKeys.some((key) => this.heldKeys.has(key));
  }

  /** Chooses the calls for the next request, if one can begin. */
  private nextCalls(): Call[] {
    const now = performance.now();
    if (now < this.pausedUntil || this.openRequests.size >= this.maxOpenRequests) return [];
    this.heldKeys = new Set([...this.openRequests].flatMap((request) => request.keys));
    const calls: Call[] = [];
    let length = 0;
    let records = 0;
    for (const call of this.calls) {
      if (call.isSettled) continue;
      if (now < call.retryAt || this.isHeld(call)) {
        for (const key of call.pendingKeys) this.heldKeys.add(key);
        continue;
      }
      length += call.length;
      records += call.pending.length;
      const isFull = length > SHARED_LENGTH || records > SHARED_RECORDS || calls.length === this.maxCalls;
      if (calls.length && isFull) break;
      calls.push(call);
    }
    return calls;
  }
}

function waitAtMost(ms: number, event: Promise<void>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    void event.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}
