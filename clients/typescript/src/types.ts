/** Records and options. An option without a comment is the field of the HTTP API with that name. */

/** Data whose shape the library does not know. */
// biome-ignore lint/suspicious/noExplicitAny: with `unknown`, every use of a record would need a cast
export type Json = any;

export type WriteFormat = "string" | "json" | "binary" | "avro" | "protobuf" | "json_schema";
export type RecordHeaders = { [name: string]: string | Uint8Array | null };
export type Header = [name: string, value: string | Uint8Array | null];

interface RecordFields {
  topic: string;
  partition: number;
  offset: number;
  /** Milliseconds since 1970. */
  timestamp: number | null;
  key: Json;
  /** Whether the value is a Kafka null. It is `false` for the JSON value `null`. */
  tombstone: boolean;
  /** The last value of each name. */
  headers: RecordHeaders;
  /** All headers in order, if `headers` lacks one, for example because its name is repeated. */
  all_headers?: Header[];
  /** Why the key does not have the requested format. */
  key_error?: string;
}

/**
 * A record of a topic. A key, value or header that does not have the requested format is a `Uint8Array`,
 * a Kafka null is `null`, and an integer beyond 2^53 is a `bigint`. Only a schema checks that a value has the shape
 * of `Value`.
 */
export type KafkaRecord<Value = Json> = RecordFields &
  ({ value: Value | null; value_error?: undefined } | { value: Uint8Array; value_error: string });

/** A message of a queue. Its value has the requested format, or is `null`. */
export interface Message<Value = Json> extends RecordFields {
  value: Value | null;
  /** How often workers have received it, this time included. */
  delivery_count: number;
  /** The id of the replay that delivers it. */
  replay?: string;
  /**
   * Aborted when the handler must stop: the message has expired, or a time limit is reached. The result of a
   * handler that has read this property is then ignored, because it may have left its work half done.
   */
  readonly signal: AbortSignal;
}

/** A record of a stream. */
export type StreamRecord<Value = Json> = KafkaRecord<Value> & {
  /** A stream with this as `after` continues behind the record. */
  cursor: string;
};

/** An `ArrayBuffer`, or a view of one, such as a `Uint8Array` or a `Buffer`. */
export type Bytes = ArrayBufferLike | ArrayBufferView;

/**
 * A record to write. A key or value that is `Bytes` is stored as it is, whatever the format is. Any other
 * must be JSON, in which a `bigint` is a number. What JSON would lose, such as a `Map` or `NaN`, is a `TypeError`.
 *
 * A record that the library has read can be written too. Its key, its value and its headers are copied.
 */
export interface NewRecord {
  key?: unknown;
  /** `null` writes a tombstone, and `undefined` is a `TypeError`. */
  value: unknown;
  /** With `false`, `null` is stored as a value. */
  tombstone?: boolean;
  headers?: { [name: string]: string | Bytes | null };
  /** Those of a record that was read. Each name keeps all its values, unless `headers` changes it or leaves it out. */
  all_headers?: readonly Header[];
  partition?: number;
  timestamp?: number | null;
  /** Queues deliver the record only after this time, at most a year. */
  delay_ms?: number;
}

/** A record that `transform` writes. */
export interface OutputRecord extends NewRecord {
  topic: string;
}

export type Output = OutputRecord | readonly OutputRecord[];

/** Where a record is stored. With `exactly_once`, all fields are `null` if a retry found it stored. */
export interface Written {
  partition: number | null;
  offset: number | null;
  timestamp: number | null;
}

/**
 * A credential, or a function that returns the current one. Such a function is called for each request, and must not
 * depend on the caller, because calls share requests. If it throws, that is a temporary error. So is a 401 during
 * five minutes, if the client's credential has worked before.
 */
export type Secret = string | (() => string | Promise<string>);

export interface ClientOptions {
  /** Your Kafka user, if the nodes accept Kafka's logins. It needs `password`, and excludes `token`. */
  user?: string;
  password?: Secret;
  /** An API key or a token. */
  token?: Secret;
  /** How long a request may get no response. Polls and renewals give up earlier. By default 15,000. */
  timeout_ms?: number;
  /** Sends all requests, for example to add headers. By default, Node uses `node:http`, and others the global `fetch`. */
  fetch?: typeof fetch;
  /** Gets a line for each retry and each failed handler. By default `console.warn`. */
  log?: (message: string, cause?: unknown) => void;
}

export interface ReadOptions {
  /** By default `string`. */
  key_format?: WriteFormat | "auto";
  /** By default `json`. */
  value_format?: WriteFormat | "auto";
  protobuf_names?: "json" | "original";
  protobuf_defaults?: boolean;
  /** Ends this call as `Client.stop` does. */
  signal?: AbortSignal;
}

export interface WriteFormats {
  /** By default `string`, so a key has the same bytes and partition as from a native producer. */
  key_format?: WriteFormat;
  /** By default `json`. */
  value_format?: WriteFormat;
  key_schema?: string;
  value_schema?: string;
  key_message_type?: string;
  value_message_type?: string;
  compression?: "none" | "gzip" | "snappy" | "lz4" | "zstd";
}

export interface ProduceOptions extends WriteFormats {
  /** Writes all records or none, in a transaction that is safe to retry. By default `false`. */
  exactly_once?: boolean;
  /** Writes all records or none, and only once for all calls with this key: 1 to 255 printable ASCII characters. */
  idempotency_key?: string;
  /** Also resends records that may have been written, so they can be stored twice. By default `false`. */
  resend_unknown?: boolean;
  /** How long the call can take, with all retries. By default 120,000. With 0, it makes one attempt. */
  retry_ms?: number;
  /** Ends the call at once with a `ProduceError`. Records that are on their way have `outcome_unknown`. */
  signal?: AbortSignal;
}

export interface WaitOptions {
  /** How long the call can take, with the write and all retries. By default 30,000. */
  wait_ms?: number;
  /** Ends the call, which then throws the signal's reason. The request may be stored. */
  signal?: AbortSignal;
}

export interface RequestOptions extends WriteFormats, WaitOptions {
  reply_topic: string;
  /** Writes the record only once for all calls with this key, which then get the same reply. */
  idempotency_key?: string;
  reply_formats?: Omit<ReadOptions, "signal">;
  /** By default `kafka_correlationId`. */
  correlation_header?: string;
  /** By default `kafka_replyTopic`. */
  reply_topic_header?: string;
}

/** A record or a message to which a program replies. */
export type ReceivedRequest = Pick<RecordFields, "topic" | "partition" | "offset" | "headers">;

export interface ReplyOptions extends WriteFormats, Pick<ProduceOptions, "retry_ms" | "signal"> {
  /** By default `kafka_correlationId`. */
  correlation_header?: string;
  /** By default `kafka_replyTopic`. */
  reply_topic_header?: string;
  /** By default `kafka_replyPartition`. A request need not have it. */
  reply_partition_header?: string;
}

/** The topics whose whole name matches a regular expression, including those that are created later. */
export interface TopicPattern {
  /** For example `orders-.*`. The node evaluates it, so it cannot have lookarounds or backreferences. */
  pattern: string;
}

/** The topics that a member of a consumer group reads. */
export type Subscription = string | string[] | TopicPattern;

export interface ConsumeOptions extends ReadOptions {
  group: string;
  /** By default `HOST-PID-RANDOM`. With a stable id, a program that has crashed gets its partitions back at once. */
  consumer_id?: string;
  auto_offset_reset?: "earliest" | "latest" | "none";
  session_timeout_ms?: number;
  isolation_level?: "read_committed" | "read_uncommitted";
  assignment_strategy?: "cooperative-sticky" | "range" | "roundrobin";
  filter?: { [field: string]: unknown };
  client_id?: string;
  /** By default 500. In `consume` and `records`, a fast handler gets up to 2,000, and polls read ahead. */
  max_records?: number;
  max_bytes_total?: number;
  /** Returns when the group has processed all records of its topics, also those that other members hold. */
  until?: "caught_up";
}

export interface TransformOptions extends ConsumeOptions {
  /** How the output is written. */
  output?: WriteFormats;
  /** An existing topic that gets a copy of each record that fails, instead of its output. The call then continues. */
  dead_letter_topic?: string;
}

export interface WorkOptions extends ReadOptions {
  /** Creates the queue if it does not exist. */
  topics?: string | string[];
  /** With `key`, messages with the same key are handled one at a time, in order. An existing queue must match. */
  order?: "none" | "key";
  /** How many handlers run at the same time, up to 1,000. By default 1. */
  concurrency?: number;
  /** When the message of a crashed worker comes again. It is extended during the work. By default 30,000. */
  visibility_ms?: number;
  /** How long a handler may run, up to 12 hours. After that, its message has failed. By default 1,800,000. */
  job_timeout_ms?: number;
  /** How long a stop waits for running handlers. After that, their messages are given back. By default 20,000. */
  stop_timeout_ms?: number;
  /** Stops the worker after this time. Running handlers finish, and other messages go back without using a delivery. */
  budget_ms?: number;
  /** Returns when no message of the queue is due, in flight or waiting for a retry. Delayed ones do not count. */
  until?: "empty";
  /** The name under which operators see this worker, 1 to 100 characters. By default `HOST:PID`. */
  worker?: string;
}

export interface StreamOptions extends ReadOptions {
  from?: string | number;
  last?: number;
  after?: string;
  partitions?: string;
  offsets?: string;
  until?: "end";
  key?: string | string[];
  key_prefix?: string | string[];
  header?: string | string[];
  value?: string | string[];
  /** Is told of missed records. Without it, the stream throws `SluiceError` with the code `records_deleted`. */
  on_gap?: (event: GapEvent) => void;
}

/** Kafka no longer has some records that a stream has not read. */
export interface GapEvent {
  event: "gap" | "recreated";
  topic: string;
  /** A stream with this as `after` continues behind them. */
  cursor: string;
}

export interface PageOptions extends ReadOptions {
  partition?: number;
  /** Where the first page begins in `partition`. */
  offset?: number;
  /** `earliest` (the default), or a time. */
  from?: string | number;
  /** The first time after the records. */
  until?: string | number;
  after?: string;
  /** By default 100. */
  max_records?: number;
  key?: string | string[];
  key_prefix?: string | string[];
  header?: string | string[];
  value?: string | string[];
  /** Ends the call, which then throws the signal's reason. */
  signal?: AbortSignal;
}

/** The earliest records of a topic from an offset or a time. */
export interface Page<Value = Json> {
  records: KafkaRecord<Value>[];
  /** Pass it as `after` for the next page, with the same other options. */
  cursor: string;
  /** Whether another page may have records now, even if this one is short or empty. */
  has_more: boolean;
  /** Offsets at which the page would have begun, but whose records Kafka has deleted. */
  gaps: { topic: string; partition: number; from: number; to: number }[];
}
