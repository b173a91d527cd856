/** Keeps the OpenTelemetry context of each call, although calls share requests. */

import type { Json, RecordHeaders } from "./types.js";

// All copies of `@opentelemetry/api` 1.x find each other by these symbols, so the library needs no dependency.
const API = Symbol.for("opentelemetry.js.api.1");
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");

const api = (): Json => (globalThis as Json)[API];

/** A `Context` of OpenTelemetry, or nothing if the program does not use it. */
export type TraceContext = { deleteValue(key: symbol): TraceContext } | undefined;

export const activeContext = (): TraceContext => api()?.context?.active();

/** Returns the headers of W3C Trace Context, or nothing outside of a span. */
export function traceHeaders(context: TraceContext): RecordHeaders | undefined {
  if (!context) return;
  const headers: RecordHeaders = {};
  const set = (_: unknown, name: string, value: string) => {
    if (name === "traceparent" || name === "tracestate") headers[name] = value;
  };
  api().propagation?.inject(context, headers, { set });
  return headers.traceparent ? headers : undefined;
}

/** Sends the request of one call in the context of that call, and a shared one outside of all spans. */
export function inContextOf<T>(calls: { context: TraceContext }[], send: () => T): T {
  const context = calls.length === 1 ? calls[0]?.context : activeContext()?.deleteValue(SPAN);
  return context ? api().context.with(context, send) : send();
}
