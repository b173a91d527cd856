/** A worker of a queue. It receives only messages whose work can begin at once. */

import {
  describe,
  GENERATOR_HANDLER,
  hasCode,
  isGenerator,
  isTemporary,
  Reject,
  RetryLater,
  verdictOf,
} from "./errors.js";
import { EXIT_TIMEOUT_MS, type Http, pollWait } from "./http.js";
import { type Action, type ReceiptResult, ReceiptSender } from "./receipts.js";
import { decode, nameOf, withOriginOf } from "./records.js";
import { clearTimeout, hostName, nextTurn, nodeProcess, setTimeout } from "./runtime.js";
import type { Stop } from "./stop.js";
import { handleInTrace } from "./trace.js";
import type { Json, Message, WorkOptions } from "./types.js";

const JOB_TIMEOUT_MS = 1_800_000;
/** With `EXIT_TIMEOUT_MS`, this fits into the 30 s that Kubernetes allows by default. */
const STOP_TIMEOUT_MS = 20_000;
/** A younger request probably gets messages, and would lose them if it were interrupted. */
const RECEIVE_GRACE_MS = 1_000;
/** With `until`, how long a poll waits before the worker checks whether the queue is empty. */
const EMPTY_CHECK_MS = 300;

const ACKNOWLEDGE: Action = { name: "ack" };
const later = (delay_ms: number): Action => ({ name: "release", delay_ms: Math.ceil(delay_ms) });
const failure = (cause: unknown): Action => ({ name: "release", reason: describe(cause) });
const rejection = (cause: unknown): Action => ({ name: "reject", reason: describe(cause) });

/** A message that the worker holds. */
class Job {
  readonly controller = new AbortController();
  /** The timer of `job_timeout_ms`. */
  timer?: ReturnType<typeof setTimeout>;
  renewedAt = performance.now();
  isRenewing = false;
  /** Whether the message is no longer this worker's. */
  isExpired = false;
  /** Whether the handler has taken its signal. Otherwise an abort cannot have ended it early. */
  hasSignal = false;

  /** @param received The message as the response has it. */
  constructor(readonly received: Json) {}

  get mayHaveSeenAbort(): boolean {
    return this.hasSignal && this.controller.signal.aborted;
  }

  get name(): string {
    return nameOf(this.received);
  }
}

export class Worker {
  private readonly path: string;
  private readonly concurrency: number;
  private readonly visibilityMs: number;
  /** A time of `performance.now()`. */
  private readonly budgetEndsAt: number;
  private readonly receiveFields: object;
  /** The topics to name in the next `receive`. */
  private topics?: string[];
  /** The jobs for whose handlers the worker waits. */
  private readonly running = new Set<Job>();
  /** The running jobs, and those whose result is still being sent. */
  private readonly held = new Set<Job>();
  // Each of these has its own request, so that none waits for another.
  private readonly senders: Record<Action["name"], ReceiptSender>;
  /** Whether the last `receive` got all that it asked for, and the next one has not begun. */
  private isBetweenBusyPolls = false;
  /** The jobs that the next `receive` acknowledges, which saves a request and a write to the delivery log. */
  private readonly done: Job[] = [];
  private readonly exit = new AbortController();
  private readonly errors: unknown[] = [];
  private wake = () => {};

  constructor(
    private readonly http: Http,
    private readonly stop: Stop,
    queue: string,
    private readonly handler: (message: Message) => unknown,
    private readonly options: WorkOptions,
  ) {
    const { signal, topics, concurrency = 1, job_timeout_ms, stop_timeout_ms, budget_ms, until, ...others } = options;
    const { visibility_ms = 30_000, value_format = "json", worker = defaultName() } = others;
    this.path = `/api/queues/${encodeURIComponent(queue)}`;
    this.concurrency = concurrency;
    this.visibilityMs = visibility_ms;
    this.budgetEndsAt = performance.now() + (budget_ms ?? Infinity);
    this.receiveFields = { ...others, visibility_ms, value_format, worker };
    this.topics = this.namedTopics();
    const settings = {
      path: this.path,
      timeout: EXIT_TIMEOUT_MS / 2,
      retryMs: visibility_ms,
      signal: this.exit.signal,
      onError: this.fail,
    };
    this.senders = {
      ack: new ReceiptSender(http, settings),
      release: new ReceiptSender(http, settings),
      reject: new ReceiptSender(http, settings),
      extend: new ReceiptSender(http, {
        ...settings,
        timeout: Math.min(visibility_ms / 4, http.timeout),
        onError: (error) => http.log(`cannot renew messages: ${error}`),
      }),
    };
  }

  /** Returns after the stop, or throws the first error of a request, when the running jobs are finished. */
  async run(): Promise<void> {
    const stopRenewals = this.http.repeat(this.visibilityMs / 4, async () => this.renewAll());
    let stopTimer: ReturnType<typeof setTimeout> | undefined;
    this.stop.signal.addEventListener("abort", () => {
      stopTimer = setTimeout(() => this.giveBackRunning(), this.options.stop_timeout_ms ?? STOP_TIMEOUT_MS);
      this.wake();
    });
    const { budget_ms } = this.options;
    const budgetTimer = budget_ms ? setTimeout(this.stop.set, budget_ms) : undefined;
    await this.receiveUntilStop().catch(this.fail);
    clearTimeout(budgetTimer);
    await this.until(() => !this.running.size);
    clearTimeout(stopTimer);
    const exitTimer = setTimeout(() => this.exit.abort(), EXIT_TIMEOUT_MS);
    await this.until(() => !this.held.size);
    clearTimeout(exitTimer);
    stopRenewals();
    this.exit.abort();
    if (this.errors.length) throw this.errors[0];
  }

  private async receiveUntilStop(): Promise<void> {
    while (!this.stop.isSet) {
      await this.until(() => this.freeSlots() > 0 || this.done.length > 0 || this.stop.isSet);
      await nextTurn();
      this.isBetweenBusyPolls = false;
      const done = this.done.splice(0);
      const count = this.freeSlots();
      if (this.stop.isSet || count <= 0) {
        for (const job of done) this.finish(job, ACKNOWLEDGE);
        continue;
      }
      const messages = await (done.length ? this.acknowledgeAndReceive(done, count) : this.receive(count));
      for (const received of messages) this.start(new Job(received));
      if (this.options.until && !this.held.size && (await this.isQueueEmpty())) this.stop.set();
      this.isBetweenBusyPolls = messages.length === count && !this.stop.isSet;
    }
  }

  /** An empty poll does not prove that: it also follows a change of owner, for example. */
  private async isQueueEmpty(): Promise<boolean> {
    const queue = await this.stop.interrupts((signal) => this.http.call("GET", this.path, { signal }));
    return queue?.depth === 0 && queue.retrying === 0 && queue.unwritten_dead_letters === 0;
  }

  /** A slot is free before its last result is confirmed, but a worker holds at most twice `concurrency`. */
  private freeSlots(): number {
    return Math.min(this.concurrency - this.running.size, 2 * this.concurrency - this.held.size);
  }

  private async receive(count: number): Promise<Json[]> {
    const { topics } = this;
    const timeout = this.http.pollTimeout(this.visibilityMs);
    const fullWait = this.options.until ? EMPTY_CHECK_MS : pollWait(timeout);
    // The last poll ends with the budget, so that it need not be interrupted.
    const timeout_ms = Math.min(fullWait, Math.max(Math.ceil(this.budgetEndsAt - performance.now()), 0));
    const body = { ...this.receiveFields, topics, max_records: count, timeout_ms };
    const send = (signal: AbortSignal) => this.http.call("POST", `${this.path}/receive`, { body, timeout, signal });
    // The end of a job frees the next message of its key, which an interrupted request could lose.
    const isExpecting = this.held.size > 0 && this.options.order === "key";
    const usualGrace = isExpecting ? timeout : RECEIVE_GRACE_MS;
    const grace = timeout_ms < fullWait ? timeout_ms + RECEIVE_GRACE_MS : usualGrace;
    try {
      const response = await this.stop.interrupts(send, grace);
      // The queue exists, and an operator may change its topics.
      this.topics = undefined;
      return response?.messages ?? [];
    } catch (error) {
      if (!hasCode(error, "queue_not_found") || topics || !this.options.topics) throw error;
      this.topics = this.namedTopics();
      return [];
    }
  }

  /**
   * Makes one attempt, which does not wait for messages. What it does not confirm goes into an `ack` request, which
   * even an overloaded node accepts.
   */
  private async acknowledgeAndReceive(done: Job[], count: number): Promise<Json[]> {
    const timeout = this.http.pollTimeout(this.visibilityMs);
    const ack = done.map((job) => job.received.receipt);
    const body = { ...this.receiveFields, ack, max_records: count, timeout_ms: 0 };
    try {
      const { messages, ack_results } = await this.http.once("POST", `${this.path}/receive`, { body, timeout });
      this.applyAckResults(done, ack_results);
      return messages;
    } catch (error) {
      // A busy node refuses only the new messages.
      this.applyAckResults(done, isTemporary(error) ? (error.problem.ack_results as Json) : undefined);
      if (isTemporary(error)) await this.http.pause(error, 0, this.stop.signal);
      // The next `receive` deals with a lasting error.
      return [];
    }
  }

  private applyAckResults(done: Job[], results?: Json[]): void {
    for (const [index, job] of done.entries()) {
      const result = results?.[index] ?? "not_confirmed";
      if (result === "not_confirmed") this.finish(job, ACKNOWLEDGE);
      else this.forget(job, ACKNOWLEDGE, result);
    }
  }

  private namedTopics(): string[] | undefined {
    return this.options.topics === undefined ? undefined : [this.options.topics].flat();
  }

  private start(job: Job): void {
    this.held.add(job);
    this.running.add(job);
    if (this.stop.isSet) {
      this.end(job, later(0));
      return;
    }
    const limit = this.options.job_timeout_ms ?? JOB_TIMEOUT_MS;
    job.timer = setTimeout(() => {
      const reason = `the handler has not returned within job_timeout_ms (${limit})`;
      this.abandon(job, failure(reason), reason);
    }, limit);
    void this.handle(job).then((action) => this.onHandled(job, action), this.fail);
  }

  private async handle(job: Job): Promise<Action> {
    const { received, controller } = job;
    if (received.value_error) {
      this.http.log(`${job.name} becomes a dead letter: ${received.value_error}`);
      return rejection(received.value_error);
    }
    try {
      const record = decode(received, this.options);
      const message = withOriginOf(record, {
        ...record,
        delivery_count: received.delivery_count,
        replay: received.replay,
        // Node creates a signal only when it is first used, which costs more than the rest of a job.
        get signal() {
          job.hasSignal = true;
          return controller.signal;
        },
      });
      const result = await handleInTrace(this.handler, message);
      if (!isGenerator(result)) return ACKNOWLEDGE;
      this.fail(new TypeError(GENERATOR_HANDLER));
      return later(0);
    } catch (error) {
      const verdict = verdictOf(error);
      if (verdict instanceof Reject) return rejection(verdict);
      if (verdict instanceof RetryLater) return later(verdict.delay_ms);
      if (!job.mayHaveSeenAbort) this.http.log(`the handler has failed for ${job.name}`, error);
      return failure(error);
    }
  }

  /** The result of a handler that has run to its end is sent even if it is late, and the node decides. */
  private onHandled(job: Job, action: Action): void {
    if (this.running.has(job)) {
      this.end(job, job.mayHaveSeenAbort ? undefined : action);
    } else if (action === ACKNOWLEDGE && !job.mayHaveSeenAbort && !this.exit.signal.aborted) {
      // It is held as another job, because the release of the abandoned one may be unconfirmed.
      const late = new Job(job.received);
      this.held.add(late);
      this.finish(late, action);
    }
  }

  /** Goes on without a handler that has reached a time limit. */
  private abandon(job: Job, action: Action, reason: string): void {
    this.end(job, job.isExpired ? undefined : action);
    this.interrupt(job, reason);
  }

  /** Frees the slot of a job, and sends its result if it has one. */
  private end(job: Job, action?: Action): void {
    this.running.delete(job);
    clearTimeout(job.timer);
    if (!action) this.held.delete(job);
    else if (action === ACKNOWLEDGE && this.isBetweenBusyPolls) this.done.push(job);
    else this.finish(job, action);
    this.wake();
  }

  private finish(job: Job, action: Action): void {
    const sending = this.senders[action.name].send(job.received.receipt, action);
    void sending.then((result) => this.forget(job, action, result));
  }

  private forget(job: Job, action: Action, result: ReceiptResult): void {
    // A repeated release can be `expired`.
    const isLost = result === "not_confirmed" || (result === "expired" && action.name !== "release");
    if (isLost) this.http.log(`${job.name} is not finished, and may come again`);
    this.held.delete(job);
    this.wake();
  }

  private renewAll(): void {
    for (const job of this.held) {
      const isOverdue = performance.now() > job.renewedAt + this.visibilityMs;
      if (isOverdue) this.expire(job, "no renewal was confirmed within visibility_ms");
      if (!job.isRenewing && !job.isExpired) void this.renew(job);
    }
  }

  private async renew(job: Job): Promise<void> {
    job.isRenewing = true;
    const extend: Action = { name: "extend", visibility_ms: this.visibilityMs };
    const result = await this.senders.extend.send(job.received.receipt, extend);
    job.isRenewing = false;
    if (result === "confirmed") job.renewedAt = performance.now();
    else if (result !== "not_confirmed") this.expire(job, `the message is ${result}`);
  }

  /** The handler keeps its slot until it returns. */
  private expire(job: Job, reason: string): void {
    if (!this.running.has(job) || job.isExpired) return;
    job.isExpired = true;
    this.interrupt(job, `${reason}, so it is no longer this worker's`);
  }

  private giveBackRunning(): void {
    for (const job of this.running) {
      this.abandon(job, later(0), "the handler has not returned within stop_timeout_ms");
    }
  }

  /** Tells the handler to stop. JavaScript cannot force it to. */
  private interrupt(job: Job, reason: string): void {
    this.http.log(`giving up ${job.name}: ${reason}`);
    job.controller.abort(new DOMException(reason, "AbortError"));
  }

  /** Waits for a condition on the jobs. Only `run` may wait, for one at a time. */
  private async until(condition: () => boolean): Promise<void> {
    while (!condition()) {
      await new Promise<void>((resolve) => {
        this.wake = resolve;
      });
    }
  }

  private readonly fail = (error: unknown): void => {
    this.errors.push(error);
    this.stop.set();
  };
}

function defaultName(): string {
  return nodeProcess ? `${hostName()}:${nodeProcess.pid}` : "browser";
}
