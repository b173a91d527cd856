/** The credential of a client, which can change while the program runs. */

import { AwaitedRenewal, describe, SluiceError } from "./errors.js";
import { sleep } from "./runtime.js";
import type { ClientOptions, Secret } from "./types.js";

/**
 * How long a client waits for the successor of a refused credential. Kubernetes can take two minutes to update the
 * file of a secret.
 */
const RENEWAL_WAIT_MS = 300_000;

export class Credentials {
  private readonly user?: string;
  private readonly secret?: Secret;
  private wasAccepted = false;
  private refusedSince?: number;

  constructor({ user, password, token }: ClientOptions) {
    if (user !== undefined || password !== undefined) {
      if (token !== undefined) throw new TypeError("give either user and password, or token");
      if (!user || !password) throw new TypeError("user and password are both required, and must not be empty");
      if (user.includes(":")) throw new TypeError("user must have no colon, because HTTP Basic cannot carry it");
    }
    this.user = user;
    this.secret = password ?? token;
  }

  /** Returns the current value of the header. */
  async authorization(timeout: number, signal?: AbortSignal): Promise<string | undefined> {
    const secret = typeof this.secret === "function" ? await this.ask(this.secret, timeout, signal) : this.secret;
    if (this.user) {
      if (typeof secret !== "string") throw new TypeError(`the password must be a string, not ${typeof secret}`);
      return `Basic ${new TextEncoder().encode(`${this.user}:${secret}`).toBase64()}`;
    }
    if (!secret) return;
    // The error of `fetch` would have the token.
    if (/[^ -~]/.test(secret)) throw new TypeError("the token has characters that HTTP does not allow");
    return `Bearer ${secret}`;
  }

  noteAccepted(): void {
    this.wasAccepted = true;
    this.refusedSince = undefined;
  }

  /** Returns the error for a 401. It is final at once if no credential has ever worked: that is a mistake. */
  noteRefused(error: SluiceError): SluiceError {
    if (typeof this.secret !== "function" || !this.wasAccepted) return error;
    this.refusedSince ??= performance.now();
    const isOver = performance.now() >= this.refusedSince + RENEWAL_WAIT_MS;
    return isOver ? error : new AwaitedRenewal(error.problem);
  }

  /** A function that throws or hangs is a temporary error, because it usually asks another server. */
  private async ask(source: () => string | Promise<string>, timeout: number, signal?: AbortSignal): Promise<string> {
    const ended = new AbortController();
    const end = () => ended.abort(null);
    const giveUp = async () => {
      await sleep(timeout, ended.signal);
      throw `no result after ${timeout} ms`;
    };
    signal?.throwIfAborted();
    signal?.addEventListener("abort", end);
    try {
      return await Promise.race([source(), giveUp()]);
    } catch (error) {
      signal?.throwIfAborted();
      const detail = `the ${this.user ? "password" : "token"} function has failed: ${describe(error)}`;
      throw new SluiceError({ code: "unreachable", detail });
    } finally {
      signal?.removeEventListener("abort", end);
      end();
    }
  }
}
