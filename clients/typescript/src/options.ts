/** Refuses options that would be ignored. The compiler keeps these lists equal to the types. */

import type * as types from "./types.js";

/** A range is for options that a request does not carry unchanged, so that the node cannot check them. */
type Rules<Options> = { [Name in keyof Required<Options>]: 0 | [low: number, high: number] };

const READ: Rules<types.ReadOptions> = {
  key_format: 0,
  value_format: 0,
  protobuf_names: 0,
  protobuf_defaults: 0,
  signal: 0,
};
export const CLIENT: Rules<types.ClientOptions> = { token: 0, timeout_ms: [1_000, 3_600_000], fetch: 0, log: 0 };
export const WRITE: Rules<types.WriteFormats> = {
  key_format: 0,
  value_format: 0,
  key_schema: 0,
  value_schema: 0,
  key_message_type: 0,
  value_message_type: 0,
  compression: 0,
};
export const PRODUCE: Rules<types.ProduceOptions> = { ...WRITE, exactly_once: 0, resend_unknown: 0, retry_ms: 0 };
export const CONSUME: Rules<types.ConsumeOptions> = {
  ...READ,
  group: 0,
  consumer_id: 0,
  auto_offset_reset: 0,
  session_timeout_ms: 0,
  isolation_level: 0,
  assignment_strategy: 0,
  filter: 0,
  client_id: 0,
  max_records: [1, 10_000],
  max_bytes_total: 0,
};
export const TRANSFORM: Rules<types.TransformOptions> = { ...CONSUME, output: 0, dead_letter_topic: 0 };
export const WORK: Rules<types.WorkOptions> = {
  ...READ,
  topics: 0,
  order: 0,
  concurrency: [1, 1_000],
  visibility_ms: 0,
  job_timeout_ms: [1, 43_200_000],
  stop_timeout_ms: [0, 43_200_000],
  worker: 0,
};
export const STREAM: Rules<types.StreamOptions> = {
  ...READ,
  from: 0,
  last: 0,
  after: 0,
  partitions: 0,
  offsets: 0,
  until: 0,
  key: 0,
  key_prefix: 0,
  header: 0,
  value: 0,
  on_gap: 0,
};

export function check(options: object, rules: { [name: string]: 0 | [number, number] }): void {
  if ("group" in rules && !(options as types.ConsumeOptions | undefined)?.group) {
    throw new TypeError("the option group is required");
  }
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, name)) {
      throw new TypeError(`${name} is not an option here. The options are ${Object.keys(rules).sort().join(", ")}`);
    }
    const range = rules[name];
    if (range && value !== undefined && !(Number.isInteger(value) && value >= range[0] && value <= range[1])) {
      throw new RangeError(`${name} must be an integer from ${range.join(" to ")}, not ${JSON.stringify(value)}`);
    }
  }
}
