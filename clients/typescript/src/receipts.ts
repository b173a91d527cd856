/** Lets the messages of a worker share the requests that finish or extend them. */

import { SluiceError } from "./errors.js";
import type { Http } from "./http.js";
import { nextTurn } from "./runtime.js";

const MAX_RECEIPTS = 1_000;

/** The last part of the path of a request, and the fields of its body besides `receipts`. */
export interface Action {
  name: "ack" | "release" | "reject" | "extend";
  fields?: object;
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
  /** Equal for entries that can share a request. */
  key: string;
  deadline: number;
  resolve: (result: ReceiptResult) => void;
}

/** Sends one request at a time. The receipts that arrive meanwhile share the next one, if they have the same action. */
export class ReceiptSender {
  private waiting: Entry[] = [];
  private isSending = false;

  constructor(
    private readonly http: Http,
    private readonly settings: ReceiptSettings,
  ) {}

  send(receipt: string, action: Action): Promise<ReceiptResult> {
    const key = JSON.stringify(action);
    const deadline = performance.now() + this.settings.retryMs;
    return new Promise((resolve) => {
      this.waiting.push({ receipt, action, key, deadline, resolve });
      if (!this.isSending) void this.sendWaiting();
    });
  }

  private async sendWaiting(): Promise<void> {
    this.isSending = true;
    let attempt = 0;
    while (this.waiting.length) {
      await nextTurn();
      const { action, key } = this.waiting[0] as Entry;
      const entries = this.take(key);
      const unconfirmed = await this.post(action, entries);
      if (!unconfirmed.length) {
        attempt = 0;
        continue;
      }
      this.waiting.push(...unconfirmed);
      const error = new SluiceError({ code: "not_confirmed", detail: action.name });
      await this.http.pause(error, attempt++, this.settings.signal);
    }
    this.isSending = false;
  }

  private take(key: string): Entry[] {
    const taken: Entry[] = [];
    const others: Entry[] = [];
    for (const entry of this.waiting) {
      if (entry.key === key && taken.length < MAX_RECEIPTS) taken.push(entry);
      else others.push(entry);
    }
    this.waiting = others;
    return taken;
  }

  /** Returns the entries that must be sent again, and resolves the others. */
  private async post(action: Action, entries: Entry[]): Promise<Entry[]> {
    const { path, timeout, signal, onError } = this.settings;
    const body = { ...action.fields, receipts: entries.map((entry) => entry.receipt) };
    const unconfirmed: Entry[] = [];
    try {
      const { results } = await this.http.call("POST", `${path}/${action.name}`, { body, timeout, signal });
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
