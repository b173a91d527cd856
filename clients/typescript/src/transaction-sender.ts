import { hasCode, isTemporary, mayBeWritten, SluiceError } from "./errors.js";
import { type Http, randomHex } from "./http.js";
import { bodyWith } from "./records.js";
import { type Call, halves, isRefusal, Sender, written } from "./sender.js";
import { inContextOf } from "./trace.js";

/** The id of a writer, and the number of its next transaction. */
export interface Writer {
  writer: string;
  sequence: number;
}

const newWriter = (): Writer => ({ writer: randomHex(16), sequence: 1 });

/** Writes exactly once, in numbered transactions. */
export class TransactionSender extends Sender {
  private next: Writer;
  /** The error of an attempt that may have taken the next number, or still can. */
  private unknown?: SluiceError;

  /** @param idleWriters The sender borrows one of these while it runs, because a new one is slow to start. */
  constructor(
    private readonly http: Http,
    private readonly query: object,
    private readonly idleWriters: Writer[],
  ) {
    super();
    this.next = idleWriters.pop() ?? newWriter();
  }

  override run(onIdle: () => void): Promise<void> {
    return super.run(() => {
      this.idleWriters.push(this.next);
      onIdle();
    });
  }

  /** Halves a refused transaction until only the calls with the refused records fail. */
  protected async send(calls: Call[]): Promise<void> {
    const parts = [calls];
    const failures = new Map<Call, unknown>();
    for (let part = parts.shift(); part; part = parts.shift()) {
      part = part.filter((call) => !call.isSettled);
      if (!part.length) continue;
      try {
        await this.transact(part, [part, ...parts].flat());
      } catch (error) {
        if (isRefusal(error) && part.length > 1) {
          parts.unshift(...halves(part));
          continue;
        }
        const failed = isRefusal(error) ? part : [part, ...parts.splice(0)].flat();
        for (const call of failed) failures.set(call, error);
      }
    }
    // A later refusal does not prove that an earlier attempt has failed. Only a part that is written does.
    for (const [call, failure] of failures) call.fail(this.unknown ?? failure);
    if (this.unknown) {
      this.next = newWriter();
      this.unknown = undefined;
    }
  }

  private async transact(part: Call[], unfinished: Call[]): Promise<void> {
    for (let attempt = 0; ; attempt++) {
      // Calls that have expired are left out, unless their records may be written.
      if (!this.unknown) part = part.filter((call) => !call.isSettled);
      if (!part.length) return;
      const records = part.flatMap((call) => call.records);
      try {
        const request = { body: bodyWith(records, this.next), query: this.query };
        const { offsets } = await inContextOf(part, () => this.http.once("POST", "/api/transactions", request));
        this.next.sequence++;
        this.unknown = undefined;
        const results = records.map((_, index) => written(offsets?.[index] ?? {}));
        for (const call of part) call.settle(results.splice(0, call.records.length));
        return;
      } catch (error) {
        if (error instanceof SluiceError && mayBeWritten(error)) this.unknown = error;
        if (isTemporary(error)) {
          for (const call of unfinished) if (call.isLate(error)) call.fail(this.unknown ?? error);
          this.expireWaiting(error);
        }
        // Kafka forgets an idle writer.
        if (hasCode(error, "out_of_sequence") && !this.unknown) this.next = newWriter();
        else if (!isTemporary(error) || unfinished.every((call) => call.isSettled)) throw error;
        else await this.http.pause(error, attempt);
      }
    }
  }
}
