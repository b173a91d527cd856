/** Carries the OpenTelemetry context from each call of `produce` to the handlers of its records. */

import type { Json, RecordHeaders } from "./types.js";

// All copies of `@opentelemetry/api` 1.x find each other by these symbols, so the library needs no dependency.
const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");

const TRACE_HEADERS = ["traceparent", "tracestate"];

const api = (): Json => (globalThis as Json)[API];

/** A `Context` of OpenTelemetry, or nothing if the program does not use it. */
export type TraceContext = { deleteValue(key: symbol): TraceContext } | undefined;

export const activeContext = (): TraceContext => api()?.context?.active();

/** Returns the headers of W3C Trace Context, or nothing outside of a span. */
export function traceHeaders(context: TraceContext): RecordHeaders | undefined {
  if (!context) return;
  const headers: RecordHeaders = {};
  const set = (_: unknown, name: string, value: string) => {
    if (TRACE_HEADERS.includes(name)) headers[name] = value;
  };
  api().propagation?.inject(context, headers, { set });
  return headers.traceparent ? headers : undefined;
}

/** Sends the request of one call in the context of that call, and a shared one outside of all spans. */
export function inContextOf<T>(calls: { context: TraceContext }[], send: () => T): T {
  const context = calls.length === 1 ? calls[0]?.context : activeContext()?.deleteValue(SPAN);
  return context ? api().context.with(context, send) : send();
}

/** Calls a handler with the span of the record's producer as the parent of new spans. */
export function handleInTrace<Input extends { headers: RecordHeaders }, T>(
  handler: (record: Input) => T,
  record: Input,
): T {
  const { headers } = record;
  if (!headers.traceparent || !api()?.context || !api().propagation) return handler(record);
  const names = TRACE_HEADERS.filter((name) => typeof headers[name] === "string");
  const getter = {
    keys: () => names,
    get: (_: unknown, name: string) => (names.includes(name) ? headers[name] : undefined),
  };
  const context = api().propagation.extract(activeContext(), headers, getter);
  return api().context.with(context, () => handler(record));
}
