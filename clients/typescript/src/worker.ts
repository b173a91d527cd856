/** A worker of a queue. It receives only messages whose work can begin at once. */

import { GENERATOR_HANDLER, isGenerator, Reject, SluiceError } from "./errors.js";
import { EXIT_TIMEOUT_MS, type Http, pollWait } from "./http.js";
import { asReason, decode, nameOf } from "./records.js";
import type { Stop } from "./stop.js";
import type { Json, Message, WorkOptions } from "./types.js";

const MAX_DELAY_MS = 43_200_000;
/** A younger request probably gets messages, and would lose them if it were interrupted. */
const RECEIVE_GRACE_MS = 1_000;

/** Returns after the stop, or throws the first error of a request, when the running jobs are finished. */
export async function work(
  http: Http,
  stop: Stop,
  queue: string,
  handler: (message: Message) => unknown,
  options: WorkOptions,
): Promise<void> {
  const { signal, topics, concurrency = 1, retry_delay_ms = 1_000, ...others } = options;
  const { visibility_ms = 30_000, value_format = "json" } = others;
  const path = `/api/queues/${encodeURIComponent(queue)}`;
  const body = { ...others, topics: topics && [topics].flat(), visibility_ms, value_format };

  async function receive(running: number): Promise<Json[]> {
    const timeout = http.pollTimeout(visibility_ms);
    const request = { body: { ...body, max_records: concurrency - running, timeout_ms: pollWait(timeout) }, timeout };
    const send = (signal: AbortSignal) => http.call("POST", `${path}/receive`, { ...request, signal });
    // The end of a running job frees the next message of its key, which an interrupted request could lose.
    const isExpecting = running > 0 && options.order === "key";
    return (await stop.interrupts(send, isExpecting ? timeout : RECEIVE_GRACE_MS))?.messages ?? [];
  }

  async function handle(held: Json): Promise<[action: string, fields: object]> {
    const extend = { body: { receipts: [held.receipt], visibility_ms }, timeout: visibility_ms / 4 };
    const stopRenewal = http.repeat(extend.timeout, (signal) =>
      http.call("POST", `${path}/extend`, { ...extend, signal }),
    );
    try {
      if (held.value_error) {
        http.log(`${nameOf(held)} becomes a dead letter: ${held.value_error}`);
        throw new Reject(held.value_error);
      }
      const result = await handler({ ...decode(held, options), delivery_count: held.delivery_count });
      if (!isGenerator(result)) return ["ack", {}];
      fail(new TypeError(GENERATOR_HANDLER));
      return ["release", {}];
    } catch (error) {
      if (error instanceof Reject) return ["reject", { reason: asReason(error.message) }];
      http.log(`the handler has failed for ${nameOf(held)}`, error);
      const delay_ms = Math.min(retry_delay_ms * 2 ** (held.delivery_count - 1), MAX_DELAY_MS);
      return ["release", { delay_ms, reason: asReason(String(error)) }];
    } finally {
      stopRenewal();
    }
  }

  /** Returns whether the action has had its effect. */
  async function finish(held: Json, action: string, fields: object, signal: AbortSignal): Promise<boolean> {
    const request = { body: { receipts: [held.receipt], ...fields }, timeout: EXIT_TIMEOUT_MS / 2, signal };
    for (let attempt = 0, deadline = performance.now() + visibility_ms; ; attempt++) {
      const [result] = (await http.call("POST", `${path}/${action}`, request)).results;
      // A repeated release is always `expired`.
      if (result !== "not_confirmed" || performance.now() > deadline)
        return result === "confirmed" || action === "release";
      await http.pause(new SluiceError({ code: result, detail: action }), attempt, signal);
    }
  }

  async function runJob(held: Json): Promise<void> {
    const [action, fields] = await handle(held);
    const isFinished = await stop.interrupts((signal) => finish(held, action, fields, signal), EXIT_TIMEOUT_MS);
    if (!isFinished) http.log(`${nameOf(held)} is not finished, and may come again`);
  }

  const failures: unknown[] = [];
  const fail = (error: unknown) => {
    failures.push(error);
    stop.set();
  };
  let [running, wake] = [0, () => {}];
  while (running || !stop.isSet) {
    if (running === concurrency || stop.isSet) {
      await new Promise<void>((resolve) => {
        wake = resolve;
      });
      continue;
    }
    for (const held of (await receive(running).catch(fail)) ?? []) {
      running++;
      void runJob(held)
        .catch(fail)
        .then(() => {
          running--;
          wake();
        });
    }
  }
  if (failures.length) throw failures[0];
}
