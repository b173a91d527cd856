/** Converts between records and the JSON of the HTTP API. */

import { stringify } from "./json.js";
import { Origin } from "./origin.js";
import type { Header, Json, KafkaRecord, Message, NewRecord, ReadOptions, RecordHeaders } from "./types.js";

const KEY_DECODER = new TextDecoder();
const RECORD_FIELDS = [
  "topic",
  "key",
  "value",
  "tombstone",
  "headers",
  "all_headers",
  "partition",
  "timestamp",
  "delay_ms",
];

export type Place = Pick<KafkaRecord, "topic" | "partition" | "offset">;

/** A copy, because the caller can change a record. */
export const placeOf = ({ topic, partition, offset }: Place): Place => ({ topic, partition, offset });
export const nameOf = ({ topic, partition, offset }: Place) => `${topic}[${partition}]@${offset}`;

export function decode(record: Json, formats: ReadOptions): KafkaRecord {
  const key = decodePart(record.key, record.key_encoding, formats.key_format);
  const value = decodePart(record.value, record.value_encoding, formats.value_format);
  const { topic, partition, offset, tombstone = false, headers, key_error, value_error } = record;
  // A producer can set a timestamp beyond 2^53.
  const timestamp = typeof record.timestamp === "bigint" ? Number(record.timestamp) : record.timestamp;
  for (const name of record.binary_headers ?? []) headers[name] = Uint8Array.fromBase64(headers[name]);
  const all_headers = record.all_headers?.map(decodeHeader);
  const decoded = { topic, partition, offset, timestamp, key, value, tombstone, headers, all_headers };
  return new Origin(record, formats, all_headers).attachTo(Object.assign(decoded, { key_error, value_error }));
}

const decodeHeader = ({ key, value, value_encoding }: Json): Header => [key, decodePart(value, value_encoding)];

/** Returns a record with more fields, which can still be written back. `decoded` is a result of `decode`. */
export function withOriginOf<T extends object>(decoded: KafkaRecord, record: T): T {
  return Origin.of(decoded)?.attachTo(record) ?? record;
}

/** Returns the key, the value and the headers of a record that was read, and any other record as it is. */
export function withoutPlace(record: NewRecord): NewRecord {
  return Origin.of(record)?.attachTo({ key: record.key, value: record.value, headers: record.headers }) ?? record;
}

function decodePart(data: Json, encoding?: string, format?: string): Json {
  const isBase64 = encoding !== undefined || format === "binary";
  return isBase64 && data !== null ? Uint8Array.fromBase64(data) : data;
}

/** Returns a message, which is also a record, for the test of a handler. `fields` replace the defaults. */
export function fakeMessage<Value = Json>(
  value: Value | null = null,
  fields: Partial<Message<Value>> = {},
): Message<Value> {
  return {
    topic: "test",
    partition: 0,
    offset: 0,
    timestamp: 0,
    key: null,
    tombstone: value === null,
    headers: {},
    delivery_count: 1,
    signal: new AbortController().signal,
    value,
    ...fields,
  };
}

/** Returns the built-in type of a value, such as `Map`. Unlike `instanceof`, it also works across realms. */
export const typeOf = (value: unknown) => Object.prototype.toString.call(value).slice(8, -1);

/**
 * Returns the JSON of each record, as a request has it. Those without a `traceparent` get `traceHeaders`.
 * `origin` is that of the record from which they were made.
 * @throws {TypeError} for anything that would not be stored as it is.
 */
export function encodeAll(
  records: NewRecord | readonly NewRecord[],
  traceHeaders?: RecordHeaders,
  origin?: Origin,
): string[] {
  // Unlike `map`, this visits the holes of an array.
  return Array.from(Array.isArray(records) ? records : [records], (record) =>
    encode(record, traceHeaders, Origin.of(record) ?? origin),
  );
}

/** The key of a record, its partition, or `null` for neither. Records that share one must keep their order. */
export type OrderingKey = string | number | null;

export function orderingKeys({ partition, key = null }: NewRecord): OrderingKey[] {
  const keys: OrderingKey[] = [];
  if (typeof partition === "number") keys.push(partition);
  if (key !== null) keys.push(textOfKey(key));
  return keys.length ? keys : [null];
}

/** Different bytes can have the same text, which only keeps more records in order. */
function textOfKey(key: unknown): string {
  if (typeof key === "string") return key;
  const bytes = asBytes(key);
  return bytes ? KEY_DECODER.decode(bytes) : stringify(key);
}

/** Returns the body of a request with encoded records and other fields. */
export function bodyWith(records: string[], fields: object = {}): string {
  const start = JSON.stringify({ ...fields, records: [] }).slice(0, -"]}".length);
  return `${start}${records.join(",")}]}`;
}

function encode(record: NewRecord, traceHeaders?: RecordHeaders, origin?: Origin): string {
  if (typeOf(record) !== "Object") {
    throw new TypeError(`expected a record such as { value: 1 }, or an array of records, not ${typeOf(record)}`);
  }
  if ("toJSON" in record) throw new TypeError("a record must not have toJSON, but its key and its value can");
  // The spread alone would miss the getters of a class. It keeps unknown fields, so that the node refuses them.
  const fields: Json = { ...record };
  for (const name of RECORD_FIELDS) if (name in record) fields[name] = (record as Json)[name];
  if (fields.value === undefined) throw new TypeError("the value of a record is undefined. For a tombstone, pass null");
  // An invalid date of Moment or Luxon does this.
  if (typeof fields.value?.toJSON === "function" && fields.value.toJSON("value") === null) {
    throw new TypeError("the toJSON of a record's value returns null. For a tombstone, pass null");
  }
  for (const part of ["key", "value"]) {
    const bytes = asBytes(fields[part]);
    if (!bytes) continue;
    fields[part] = bytes.toBase64();
    fields[`${part}_encoding`] = "base64";
  }
  origin?.restore(fields, refuseLoss);
  if (fields.all_headers) fields.all_headers = fields.all_headers.map(encodeHeader);
  const headers = record.headers ?? {};
  if (typeOf(headers) !== "Object") throw new TypeError(`headers must be a plain object, not ${typeOf(headers)}`);
  if (traceHeaders && headers.traceparent === undefined) fields.headers = { ...headers, ...traceHeaders };
  for (const [name, value] of Object.entries(headers)) {
    const bytes = asBytes(value);
    if (!bytes) continue;
    fields.headers = { ...fields.headers, [name]: bytes.toBase64() };
    fields.binary_headers = [...(fields.binary_headers ?? []), name];
  }
  return stringify(fields, refuseLoss);
}

function encodeHeader([key, value]: Header): object {
  const bytes = asBytes(value);
  return bytes ? { key, value: bytes.toBase64(), value_encoding: "base64" } : { key, value };
}

function asBytes(value: unknown): Uint8Array | undefined {
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (typeOf(value).endsWith("ArrayBuffer")) return new Uint8Array(value as ArrayBuffer);
}

/** A replacer for `JSON.stringify`. It gets `value` after `toJSON`, and finds the original in `this`. */
function refuseLoss(this: Json, name: string, value: unknown): unknown {
  const original = this[name];
  if (isKeptInJson(original, value) || (original === undefined && !Array.isArray(this))) return value;
  const found = typeof original === "number" ? original : typeOf(original);
  throw new TypeError(`a record cannot have ${found} in ${JSON.stringify(name)}, because JSON would not keep it`);
}

function isKeptInJson(original: unknown, value: unknown): boolean {
  if (typeof value === "string" || typeof value === "boolean") return true;
  if (typeof value === "number") return Number.isFinite(value);
  // An invalid `Date` becomes null, and a `Buffer` an object.
  if (value === null) return typeOf(original) !== "Date";
  if (ArrayBuffer.isView(original)) return false;
  return Array.isArray(value) || typeOf(value) === "Object";
}
