/** Lets the messages of a worker share the requests that finish or extend them. */

import { SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { nextTurn } from "./runtime.js";

/** The most receipts in each kind of request. A node takes fewer if they have their own reasons. */
const MAX_RECEIPTS = { ack: 1_000, extend: 1_000, release: 250, reject: 250 };
/** The backoff of renewals stops growing at about a second, so that no pause outlasts the visibility timeout. */
const MAX_DOUBLINGS = { ack: Infinity, extend: 3, release: Infinity, reject: Infinity };

/** What a request does with a message. `name` is the last part of its path. */
export interface Action {
  name: "ack" | "release" | "reject" | "extend";
  reason?: string;
  delay_ms?: number;
  visibility_ms?: number;
}

export type ReceiptResult = "confirmed" | "expired" | "finished" | "not_confirmed";

export interface ReceiptSettings {
  /** The path of the queue. */
  path: string;
  /** How long a request may get no response. */
  timeout: number;
  /** How long a receipt is sent again after `not_confirmed`. */
  retryMs: number;
  /** Ends all requests. Their receipts are then `not_confirmed`. */
  signal: AbortSignal;
  /** Gets an error that is not temporary. The receipts of its request are `not_confirmed`. */
  onError: (error: unknown) => void;
}

interface Entry {
  receipt: string;
  action: Action;
  deadline: number;
  resolve: (result: ReceiptResult) => void;
}

/** The receipts for one kind of request. Those that arrive during a request share the next one. */
export class ReceiptSender {
  private waiting: Entry[] = [];
  private isSending = false;

  constructor(
    private readonly http: Http,
    private readonly settings: ReceiptSettings,
  ) {}

  send(receipt: string, action: Action): Promise<ReceiptResult> {
    const deadline = performance.now() + this.settings.retryMs;
    return new Promise((resolve) => {
      this.waiting.push({ receipt, action, deadline, resolve });
      if (!this.isSending) void this.sendWaiting();
    });
  }

  private async sendWaiting(): Promise<void> {
    this.isSending = true;
    let attempt = 0;
    while (this.waiting.length) {
      await nextTurn();
      const { action } = this.waiting[0] as Entry;
      const entries = this.waiting.splice(0, MAX_RECEIPTS[action.name]);
      const unconfirmed = await this.post(action, entries);
      if (!unconfirmed.length) {
        attempt = 0;
        continue;
      }
      this.waiting.push(...unconfirmed);
      const error = new SluiceError({ code: "not_confirmed", detail: action.name });
      await this.http.pause(error, Math.min(attempt, MAX_DOUBLINGS[action.name]), this.settings.signal);
      attempt++;
    }
    this.isSending = false;
  }

  /** Returns the entries that must be sent again, and resolves the others. */
  private async post(action: Action, entries: Entry[]): Promise<Entry[]> {
    const { path, timeout, signal, onError } = this.settings;
    const body = { ...fieldsFor(action, entries), receipts: entries.map((entry) => entry.receipt) };
    const request = { body, timeout, signal, maxDoublings: MAX_DOUBLINGS[action.name] };
    const unconfirmed: Entry[] = [];
    try {
      const { results } = await this.http.call("POST", `${path}/${action.name}`, request);
      for (const [index, entry] of entries.entries()) {
        if (results[index] === "not_confirmed" && performance.now() < entry.deadline) unconfirmed.push(entry);
        else entry.resolve(results[index]);
      }
    } catch (error) {
      if (!signal.aborted) onError(error);
      for (const entry of entries) entry.resolve("not_confirmed");
    }
    return unconfirmed;
  }
}

/** Returns the fields of a request besides `receipts`. */
function fieldsFor({ name, visibility_ms }: Action, entries: Entry[]): object {
  if (name === "ack") return {};
  if (name === "extend") return { visibility_ms };
  const reasons = entries.map(({ action }) => action.reason || null);
  if (name === "reject") return { reasons };
  return { reasons, delays_ms: entries.map(({ action }) => action.delay_ms ?? null) };
}
