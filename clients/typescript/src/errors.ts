import { type Place, typeOf } from "./records.js";
import type { Json, Written } from "./types.js";

/** The body of an error response. */
export type Problem = { code: string; status?: number; detail?: string; [member: string]: unknown };

/**
 * An error response, or the lack of a response.
 *
 * `code` is one of Sluice's error codes. The library adds `unreachable` (the request was not sent), and
 * uses `outcome_unknown` if there is no response. `http_error` is an error that is not from Sluice, and
 * `records_deleted` ends a stream that has missed records.
 */
export class SluiceError extends Error {
  override name = "SluiceError";
  readonly code: string;
  readonly status: number | undefined;

  constructor(
    readonly problem: Problem,
    readonly retry_after_ms = 0,
  ) {
    super(`${problem.code}: ${problem.detail}`);
    this.code = problem.code;
    this.status = problem.status;
  }
}

/** A 401 that is temporary, because the program's function may soon return another credential. */
export class AwaitedRenewal extends SluiceError {}

/** Some records were not written, or may not have been. `code` is that of the first one. */
export class ProduceError extends SluiceError {
  override name = "ProduceError";

  /** @param results The result of each record, in the order of the call. */
  constructor(readonly results: (Written | SluiceError)[]) {
    const errors = results.filter((result) => result instanceof SluiceError);
    const first = (errors[0] as SluiceError).problem;
    super({ ...first, detail: `${errors.length} of ${results.length} records failed. ${first.detail}` });
  }
}

/** The request is stored, but its reply has not come in time. The code is `reply_timeout`. */
export class ReplyTimeoutError extends SluiceError {
  override name = "ReplyTimeoutError";

  /** @param url With this, `waitForReply` continues the wait, also in another process. */
  constructor(
    readonly url: string,
    cause?: unknown,
  ) {
    const detail = "the request is stored, but no reply has come in time. Pass this error's url to waitForReply";
    super({ code: "reply_timeout", detail });
    if (cause) this.cause = cause;
  }
}

/** `consume` or `transform` has failed on this record, which is not committed. `cause` says why. */
export class RecordError extends Error {
  override name = "RecordError";
  readonly topic: string;
  readonly partition: number;
  readonly offset: number;

  constructor({ topic, partition, offset }: Place, cause: unknown) {
    super(`cannot process the record at topic ${topic}, partition ${partition}, offset ${offset}`, { cause });
    this.topic = topic;
    this.partition = partition;
    this.offset = offset;
  }
}

/** Thrown by the handler of a worker: the message becomes a dead letter, with this text as its reason. */
export class Reject extends Error {
  override name = "Reject";
}

/** The longest delay of a message: 366 days. */
const MAX_DELAY_MS = 31_622_400_000;

/** Thrown by the handler of a worker: the message comes again after `delay_ms`, and uses no delivery. */
export class RetryLater extends Error {
  override name = "RetryLater";

  /** @throws {RangeError} unless `delay_ms` is from 0 to 366 days. */
  constructor(readonly delay_ms: number) {
    super(`retry after ${delay_ms} ms`);
    if (typeof delay_ms !== "number" || !(delay_ms >= 0 && delay_ms <= MAX_DELAY_MS)) {
      throw new RangeError(`delay_ms must be a number from 0 to ${MAX_DELAY_MS}, not ${delay_ms}`);
    }
  }
}

/**
 * Returns what a handler has decided about its message, or nothing if it has failed. An `AggregateError`, such as
 * that of `Promise.any`, counts only if it has no failure. `Reject` wins, and then the longest delay.
 */
export function verdictOf(error: unknown): Reject | RetryLater | undefined {
  if (error instanceof Reject || error instanceof RetryLater) return error;
  if (!(error instanceof AggregateError)) return;
  const verdicts = error.errors.map(verdictOf);
  if (verdicts.includes(undefined)) return;
  const rank = (verdict: unknown) => (verdict instanceof RetryLater ? verdict.delay_ms : Number.MAX_SAFE_INTEGER);
  return verdicts.sort((first, second) => rank(second) - rank(first))[0];
}

/** Causes can form a cycle. */
const MAX_CAUSES = 5;
const MAX_REASON_LENGTH = 500;
const CAUSE_SEPARATOR = "; caused by ";

/**
 * Returns the text of anything that can be thrown, followed by that of its causes. As the `reason` of a request
 * requires, it has at most 500 characters, and no lone surrogate.
 */
export function describe(error: unknown): string {
  const texts: string[] = [];
  let current: Json = error;
  do {
    texts.push(textOf(current));
    // An `AggregateError` has `errors` instead.
    current = current?.cause ?? current?.errors?.[0];
  } while (current !== undefined && texts.length < MAX_CAUSES);
  // A long text must not crowd out its causes.
  const share = Math.floor((MAX_REASON_LENGTH - CAUSE_SEPARATOR.length * (texts.length - 1)) / texts.length);
  const reason = texts.map((text) => text.slice(0, share)).join(CAUSE_SEPARATOR);
  return reason.replace(/\p{Surrogate}/gu, "?");
}

function textOf(error: unknown): string {
  if (error instanceof Reject) return error.message;
  try {
    const isPlainObject = typeOf(error) === "Object" && !(error instanceof Error);
    return isPlainObject ? JSON.stringify(error) : String(error);
  } catch {
    return typeOf(error);
  }
}

// Errors of connections and of single records have no status. A poll is `superseded` if an earlier
// attempt arrives after it.
const TEMPORARY_CODES = [
  "unreachable",
  "outcome_unknown",
  "kafka_timeout",
  "kafka_unavailable",
  "overloaded",
  "shutting_down",
  "superseded",
];

export function isTemporary(error: unknown): error is SluiceError {
  if (error instanceof AwaitedRenewal) return true;
  return (
    error instanceof SluiceError &&
    ([408, 429, 500, 502, 503, 504].includes(error.status ?? 0) || TEMPORARY_CODES.includes(error.code))
  );
}

export function mayBeWritten({ code, status = 0 }: SluiceError): boolean {
  // A load balancer can respond with 502, 503 or 504 after it has passed the request on.
  return code === "outcome_unknown" || code === "internal" || (code === "http_error" && status >= 500);
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof SluiceError && error.code === code;
}

export const GENERATOR_HANDLER = "the handler must not be a generator";

/** Finds a generator that a wrapper around the handler has hidden. */
export function isGenerator(result: unknown): boolean {
  return typeOf(result).endsWith("Generator");
}
