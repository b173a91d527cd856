/** Finds the calls that are to blame when a node refuses their shared request as a whole. */

import type { Call } from "./call.js";
import { SluiceError } from "./errors.js";

/** Errors in what all calls of a request have in common. */
const SHARED_CODES = ["topic_not_found", "schema_not_found", "schema_registry_not_configured"];
/** Kafka gives these errors to a whole batch, so the record that a refused transaction names can be a good one. */
const BATCH_CODES = ["invalid_record", "record_too_large"];

interface FieldError {
  field: string;
  message: string;
}

const fieldErrorsOf = (error: SluiceError) => (error.problem.errors ?? []) as FieldError[];

/** Whether a single record can be the cause. */
export function isRefusal(error: SluiceError): boolean {
  const fieldErrors = fieldErrorsOf(error);
  if (fieldErrors.length) return fieldErrors.some(({ field }) => /^(records|body)/.test(field));
  return [400, 404, 413, 422].includes(error.status ?? 0) && !SHARED_CODES.includes(error.code);
}

/** Returns the calls whose records a refusal names, each with an error in which indexes are those of the call. */
export function blamedCalls(calls: Call[], error: SluiceError): Map<Call, SluiceError> {
  const origins = calls.flatMap((call) => call.pending.map((index) => ({ call, index })));
  const { problem } = error;
  const blamed = new Map<Call, SluiceError>();
  const named = origins[problem.record as number];
  if (named && !BATCH_CODES.includes(error.code)) {
    const detail = problem.detail?.replace(`Record ${problem.record},`, `Record ${named.index},`);
    blamed.set(named.call, new SluiceError({ ...problem, record: named.index, detail }));
  }
  for (const { field, message } of fieldErrorsOf(error)) {
    const [, position, path] = /^records\[(\d+)\](.*)/s.exec(field) ?? [];
    const origin = origins[Number(position)];
    if (!origin) continue;
    const own = { field: `records[${origin.index}]${path}`, message };
    const earlier = blamed.get(origin.call);
    if (earlier) fieldErrorsOf(earlier).push(own);
    else
      blamed.set(origin.call, new SluiceError({ ...problem, errors: [own], detail: `\`${own.field}\` ${message}.` }));
  }
  return blamed;
}
