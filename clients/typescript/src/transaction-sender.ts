import { type Call, expire, written } from "./call.js";
import { hasCode, isTemporary, mayBeWritten, SluiceError } from "./errors.js";
import { type Http, randomHex } from "./http.js";
import { bodyWith } from "./records.js";
import { blamedCalls, isRefusal } from "./refusals.js";
import { Sender } from "./sender.js";

/** If a refusal names only its first bad record, each further one repeats the transaction. So a larger one is halved. */
const MAX_RESENT_CALLS = 100;

/** The id of a writer, and the number of its next transaction. */
export interface Writer {
  writer: string;
  sequence: number;
}

const newWriter = (): Writer => ({ writer: randomHex(16), sequence: 1 });

/** Writes exactly once, in numbered transactions. */
export class TransactionSender extends Sender {
  protected readonly maxOpenRequests = 1;
  private next: Writer;
  /** The error of an attempt that may have taken the next number, or still can. */
  private unknown?: SluiceError;

  /** @param idleWriters The sender borrows one of these while it runs, because a new one is slow to start. */
  constructor(
    http: Http,
    private readonly query: object,
    private readonly idleWriters: Writer[],
  ) {
    super(http);
    this.next = idleWriters.pop() ?? newWriter();
  }

  override run(onIdle: () => void): Promise<void> {
    return super.run(() => {
      this.idleWriters.push(this.next);
      onIdle();
    });
  }

  /** Repeats a refused transaction without the calls to blame. If those are not known, it is halved. */
  protected async send(calls: Call[]): Promise<void> {
    const parts = [calls];
    const failures = new Map<Call, unknown>();
    for (let part = parts.shift(); part; part = parts.shift()) {
      part = part.filter((call) => !call.isSettled);
      if (!part.length) continue;
      try {
        await this.transact(part, [part, ...parts].flat());
      } catch (error) {
        if (!(error instanceof SluiceError && isRefusal(error))) {
          for (const call of [part, ...parts].flat()) failures.set(call, error);
          break;
        }
        const blamed = part.length > 1 ? blamedCalls(part, error) : new Map([[part[0] as Call, error]]);
        for (const [call, ownError] of blamed) {
          if (this.unknown) failures.set(call, ownError);
          else call.fail(ownError);
        }
        const rest = part.filter((call) => !blamed.has(call));
        const middle = rest.length >> 1;
        if (blamed.size && (error.problem.errors || rest.length <= MAX_RESENT_CALLS)) parts.unshift(rest);
        else parts.unshift(rest.slice(0, middle), rest.slice(middle));
      }
    }
    // A later refusal does not prove that an earlier attempt has failed. Only a part that is written does.
    for (const [call, failure] of failures) call.fail(this.unknown ?? failure);
    if (this.unknown) {
      this.next = newWriter();
      this.unknown = undefined;
    }
  }

  /** Leaves the calls of the last attempt in `part`. */
  private async transact(part: Call[], unfinished: Call[]): Promise<void> {
    for (let attempt = 0; ; attempt++) {
      // Calls that have expired are left out, unless their records may be written.
      if (!this.unknown) part.splice(0, part.length, ...part.filter((call) => !call.isSettled));
      if (!part.length) return;
      const records = part.flatMap((call) => call.records);
      try {
        const request = { body: bodyWith(records, this.next), query: this.query };
        const { offsets } = await this.post(part, "/api/transactions", request);
        this.next.sequence++;
        this.unknown = undefined;
        const results = records.map((_, index) => written(offsets?.[index] ?? {}));
        for (const call of part) call.settle(results.splice(0, call.records.length));
        return;
      } catch (error) {
        for (const call of part) call.isInFlight = false;
        if (error instanceof SluiceError && mayBeWritten(error)) this.unknown = error;
        if (isTemporary(error)) {
          for (const call of unfinished) call.noteError(this.unknown ?? error);
          expire(this.calls, error);
        }
        // Kafka forgets an idle writer.
        if (hasCode(error, "out_of_sequence") && !this.unknown) this.next = newWriter();
        else if (!isTemporary(error) || unfinished.every((call) => call.isSettled)) throw error;
        else await this.http.pause(error, attempt);
      }
    }
  }
}
