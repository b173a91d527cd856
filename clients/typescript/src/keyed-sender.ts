import { type Call, type Result, written } from "./call.js";
import type { Http } from "./http.js";
import { RecordSender } from "./record-sender.js";
import { bodyWith } from "./records.js";

/** The sender of one call with an idempotency key. Each attempt has all its records. */
export class KeyedSender extends RecordSender {
  constructor(
    http: Http,
    topic: string,
    query: object,
    private readonly key: string,
  ) {
    super(http, topic, query, true);
  }

  protected override async request(calls: Call[]): Promise<Result[]> {
    // Without the quotes, HTTP would drop spaces at its ends.
    const headers = { "idempotency-key": JSON.stringify(this.key) };
    const body = bodyWith(calls.flatMap((call) => call.records));
    const { offsets } = await this.post(calls, this.path, { body, query: this.query, headers });
    return offsets.map(written);
  }
}
