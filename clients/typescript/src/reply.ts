/** Addresses a reply as the headers of its request say. */

import { Reject } from "./errors.js";
import { nameOf, typeOf, withoutPlace } from "./records.js";
import type { NewRecord, ProduceOptions, ReceivedRequest, ReplyOptions } from "./types.js";

/** Spring writes a partition as a big-endian integer of this size, and NestJS as decimal digits. */
const PARTITION_BYTES = 4;

/** Returns the arguments of `produce`. */
export function addressReply(
  request: ReceivedRequest,
  record: NewRecord,
  options: ReplyOptions,
): [topic: string, record: NewRecord, options: ProduceOptions] {
  const {
    correlation_header = "kafka_correlationId",
    reply_topic_header = "kafka_replyTopic",
    reply_partition_header = "kafka_replyPartition",
    ...others
  } = options;
  if (!request?.headers || typeOf(record) !== "Object" || typeOf(record.headers ?? {}) !== "Object") {
    throw new TypeError("reply takes the record that was read, and then a new one such as { value: 1 }");
  }
  const topic = requiredHeader(request, reply_topic_header);
  if (typeof topic !== "string") throw refusal(request, `its header ${reply_topic_header} is not text`);
  const headers = { ...record.headers, [correlation_header]: requiredHeader(request, correlation_header) };
  const reply = withoutPlace(record);
  const partition = partitionIn(request, reply_partition_header) ?? reply.partition;
  // The caller takes the first reply, so a second one does no harm.
  return [topic, { ...reply, headers, partition }, { ...others, resend_unknown: true }];
}

function requiredHeader(request: ReceivedRequest, name: string): string | Uint8Array {
  const value = request.headers[name];
  if (!value) throw refusal(request, `it has no header ${name}`);
  return value;
}

function partitionIn(request: ReceivedRequest, name: string): number | undefined {
  const value = request.headers[name] ?? null;
  if (value === null) return;
  if (typeof value === "string" && /^\d{1,9}$/.test(value)) return Number(value);
  const bytes = typeof value === "string" ? new TextEncoder().encode(value) : value;
  if (bytes.length === PARTITION_BYTES) {
    const partition = new DataView(bytes.buffer, bytes.byteOffset).getInt32(0);
    if (partition >= 0) return partition;
  }
  throw refusal(request, `its header ${name} is not a partition`);
}

/** No retry would help, so a worker makes the message a dead letter. */
const refusal = (request: ReceivedRequest, why: string) => new Reject(`cannot reply to ${nameOf(request)}: ${why}`);
