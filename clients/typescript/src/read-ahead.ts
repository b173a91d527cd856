/**
 * Gets the next records of a backlog while a fast handler works on the current ones.
 *
 * A poll with `commit` commits the cursor after which it reads, so a poll that reads ahead cannot commit. After a few
 * of them, the session waits for its handler, and sends an ordinary poll. So it needs no separate commits, and no
 * second connection.
 */

import { isTemporary } from "./errors.js";
import type { Http } from "./http.js";
import { nextTurn } from "./runtime.js";
import type { Json } from "./types.js";

/** A smaller response suggests that there is no backlog. */
const MIN_RECORDS = 500;
// These limit what comes again after a rebalance or a crash.
const MAX_UNCOMMITTED_RECORDS = 16_000;
const MAX_UNCOMMITTED_MS = 500;
/** If the handler takes longer, the partitions of the next response may have gone to another member. */
const MAX_AGE_MS = 1_000;

interface OpenPoll {
  response: Promise<Json>;
  controller: AbortController;
  beganAt: number;
}

export class ReadAhead {
  private open?: OpenPoll;
  private committedAt = 0;
  private committedCount = 0;
  private uncommittedCount = 0;

  constructor(
    private readonly http: Http,
    private readonly sessionPath: string,
    private readonly timeout: number,
  ) {}

  /** `hasCommitted` says whether its poll has committed the earlier responses. */
  noteResponse(count: number, { hasCommitted }: { hasCommitted: boolean }): void {
    if (hasCommitted) {
      this.committedAt = performance.now();
      this.committedCount += this.uncommittedCount;
      this.uncommittedCount = 0;
    }
    this.uncommittedCount += count;
  }

  isUsefulAfter(count: number): boolean {
    // A program that crashes at a record must get near it in a few runs, so the commits begin close together.
    const limit = Math.min(this.committedCount, MAX_UNCOMMITTED_RECORDS);
    const isCommitDue = performance.now() > this.committedAt + MAX_UNCOMMITTED_MS;
    return count >= MIN_RECORDS && this.uncommittedCount < limit && !isCommitDue;
  }

  /** Lets the event loop send the poll, because the handler may not. */
  async begin(poll: object): Promise<void> {
    // Waiting for records would delay the next commit.
    const body = { ...poll, commit: false, timeout_ms: 0, check_caught_up: undefined };
    const controller = new AbortController();
    this.open = { response: this.poll(body, controller.signal), controller, beganAt: performance.now() };
    await nextTurn();
  }

  /** Returns the response, or nothing if an ordinary poll must follow or `signal` is aborted. */
  async take(signal: AbortSignal): Promise<Json> {
    const { open } = this;
    if (!open || performance.now() > open.beganAt + MAX_AGE_MS) return this.discard();
    signal.addEventListener("abort", this.discard);
    const response = await open.response;
    signal.removeEventListener("abort", this.discard);
    this.open = undefined;
    return response;
  }

  /** The cursor of the next poll makes the node send these records again. */
  readonly discard = (): void => {
    this.open?.controller.abort();
    this.open = undefined;
  };

  private async poll(body: object, signal: AbortSignal): Promise<Json> {
    const request = { body, signal, timeout: this.timeout, isBulkRead: true };
    try {
      return await this.http.once("POST", `${this.sessionPath}/consume`, request);
    } catch (error) {
      // The ordinary poll deals with a lasting error.
      if (isTemporary(error)) await this.http.pause(error, 0, signal);
    }
  }
}
