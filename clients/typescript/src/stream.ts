/** Follows topics without a group. */

import { isTemporary, SluiceError } from "./errors.js";
import { type Http, retryTimeout } from "./http.js";
import { parseRecord } from "./origin.js";
import { decode } from "./records.js";
import type { GapEvent, Json, StreamOptions, StreamRecord } from "./types.js";

/** A stream has a byte every 15 s. */
const BODY_TIMEOUT_MS = 18_000;
/** If streams end more often than this, the next one begins after a pause. */
const RECONNECT_INTERVAL_MS = 1_000;
const HEADERS = {
  // Not NDJSON, which has no `end` with `until`: Node's `fetch` can take a broken connection for the end.
  accept: "text/event-stream",
  // Behind a load balancer, a connection that is used again would lead to the node that has just ended the stream.
  connection: "close",
};

/** Returns when `options.signal` is aborted. */
export async function* follow(http: Http, topics: string[], options: StreamOptions): AsyncGenerator<StreamRecord> {
  const { signal, on_gap = refuseGap, value_format = "json", ...others } = options;
  const query = { ...others, value_format };
  const path = `/api/topics/${topics.map(encodeURIComponent).join(",")}/stream`;
  let reconnectedAt = -Infinity;
  let timeout = http.timeout;
  for (let attempt = 0; !signal?.aborted; attempt++) {
    let ending: Json;
    try {
      const decoder = new TextDecoder();
      let rest = "";
      let retry_ms = 0;
      const request = { query, signal, headers: HEADERS, timeout, bodyTimeout: BODY_TIMEOUT_MS, isBulkRead: true };
      for await (const chunk of http.open("GET", path, request)) {
        const blocks = (rest + decoder.decode(chunk, { stream: true })).split("\n\n");
        rest = blocks.pop() ?? "";
        for (const { event, id, data, retry } of blocks.map(fieldsOf)) {
          signal?.throwIfAborted();
          query.after = id ?? query.after;
          retry_ms = Number(retry ?? retry_ms);
          if (!data) continue;
          if (!event) {
            attempt = 0;
            yield Object.assign(decode(parseRecord(data), options), { cursor: id as string });
          } else if (event === "gap" || event === "recreated") {
            on_gap({ event, ...JSON.parse(data), cursor: id });
          } else if (event === "end" || event === "problem") {
            ending = JSON.parse(data);
          }
        }
      }
      if (ending?.reason === "complete") return;
      http.useNextNode();
      if (ending?.reason === "shutting_down" && performance.now() > reconnectedAt + RECONNECT_INTERVAL_MS) {
        reconnectedAt = performance.now();
        attempt = 0;
        continue;
      }
      throw new SluiceError(
        { code: "shutting_down", detail: "the stream has ended", ...ending },
        ending ? retry_ms : 0,
      );
    } catch (error) {
      // A token that has expired during the stream may have a successor.
      if (!isTemporary(error) && ending?.code !== "unauthorized") return unlessAborted(error, signal);
      timeout = retryTimeout(http.timeout, error as SluiceError, attempt);
      await http.pause(error as SluiceError, attempt, signal);
    }
  }
}

function refuseGap(event: GapEvent): never {
  const detail =
    `Kafka no longer has some records of ${event.topic} that the stream has not read. ` +
    "To continue without them, pass on_gap, or this error's cursor as after";
  throw new SluiceError({ ...event, code: "records_deleted", detail });
}

function unlessAborted(error: unknown, signal?: AbortSignal): void {
  if (!signal?.aborted || error !== signal.reason) throw error;
}

/** Parses a Server-Sent Event. Sluice writes each field on one line. */
function fieldsOf(block: string) {
  const lines = block.split("\n");
  const field = (start: string) => {
    const line = lines.find((each) => each.startsWith(start));
    return line?.slice(start.length).trimStart();
  };
  return { event: field("event:"), id: field("id:"), data: field("data:"), retry: field("retry:") };
}
