/** Refuses options that would be ignored. The compiler keeps these lists equal to the types. */

import type * as types from "./types.js";

const REQUIRED = ["group", "reply_topic"];
const ANY = "any";
/** A range or a list is for options that a request does not carry unchanged, so that the node cannot check them. */
type Rule = typeof ANY | { min: number; max: number } | string[];
type Rules<Options> = { [Name in keyof Required<Options>]: Rule };

export const READ_FORMATS: Rules<Omit<types.ReadOptions, "signal">> = {
  key_format: ANY,
  value_format: ANY,
  protobuf_names: ANY,
  protobuf_defaults: ANY,
};
const READ: Rules<types.ReadOptions> = { ...READ_FORMATS, signal: ANY };
export const CLIENT: Rules<types.ClientOptions> = {
  user: ANY,
  password: ANY,
  token: ANY,
  timeout_ms: { min: 1_000, max: 3_600_000 },
  fetch: ANY,
  log: ANY,
};
export const WRITE: Rules<types.WriteFormats> = {
  key_format: ANY,
  value_format: ANY,
  key_schema: ANY,
  value_schema: ANY,
  key_message_type: ANY,
  value_message_type: ANY,
  compression: ANY,
};
export const PRODUCE: Rules<types.ProduceOptions> = {
  ...WRITE,
  exactly_once: ANY,
  idempotency_key: ANY,
  resend_unknown: ANY,
  retry_ms: ANY,
  signal: ANY,
};
export const WAIT: Rules<types.WaitOptions> = { wait_ms: { min: 1, max: 43_200_000 }, signal: ANY };
export const REQUEST: Rules<types.RequestOptions> = {
  ...WRITE,
  ...WAIT,
  reply_topic: ANY,
  idempotency_key: ANY,
  reply_formats: ANY,
  correlation_header: ANY,
  reply_topic_header: ANY,
};
export const REPLY: Rules<types.ReplyOptions> = {
  ...WRITE,
  retry_ms: ANY,
  signal: ANY,
  correlation_header: ANY,
  reply_topic_header: ANY,
  reply_partition_header: ANY,
};
export const CONSUME: Rules<types.ConsumeOptions> = {
  ...READ,
  group: ANY,
  consumer_id: ANY,
  auto_offset_reset: ANY,
  session_timeout_ms: ANY,
  isolation_level: ANY,
  assignment_strategy: ANY,
  filter: ANY,
  client_id: ANY,
  max_records: { min: 1, max: 10_000 },
  max_bytes_total: ANY,
  until: ["caught_up"],
};
export const TRANSFORM: Rules<types.TransformOptions> = { ...CONSUME, output: ANY, dead_letter_topic: ANY };
export const WORK: Rules<types.WorkOptions> = {
  ...READ,
  topics: ANY,
  order: ANY,
  concurrency: { min: 1, max: 1_000 },
  visibility_ms: ANY,
  job_timeout_ms: { min: 1, max: 43_200_000 },
  stop_timeout_ms: { min: 0, max: 43_200_000 },
  budget_ms: { min: 1, max: 43_200_000 },
  until: ["empty"],
  worker: ANY,
};
export const STREAM: Rules<types.StreamOptions> = {
  ...READ,
  from: ANY,
  last: ANY,
  after: ANY,
  partitions: ANY,
  offsets: ANY,
  until: ANY,
  key: ANY,
  key_prefix: ANY,
  header: ANY,
  value: ANY,
  on_gap: ANY,
};
export const PAGE: Rules<types.PageOptions> = {
  ...READ,
  partition: ANY,
  offset: ANY,
  from: ANY,
  until: ANY,
  after: ANY,
  max_records: ANY,
  key: ANY,
  key_prefix: ANY,
  header: ANY,
  value: ANY,
};

export function check(options: object, rules: { [name: string]: Rule }): void {
  for (const name of REQUIRED) {
    if (name in rules && !(options as types.Json)?.[name]) throw new TypeError(`the option ${name} is required`);
  }
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, name)) {
      throw new TypeError(`${name} is not an option here. The options are ${Object.keys(rules).sort().join(", ")}`);
    }
    const rule = rules[name] as Rule;
    if (rule === ANY || value === undefined) continue;
    if (Array.isArray(rule)) {
      if (!rule.includes(value))
        throw new RangeError(`${name} must be "${rule.join('" or "')}", not ${JSON.stringify(value)}`);
    } else if (!Number.isInteger(value) || value < rule.min || value > rule.max) {
      throw new RangeError(`${name} must be an integer from ${rule.min} to ${rule.max}, not ${JSON.stringify(value)}`);
    }
  }
}
