/**
 * Remembers how a record was read, so that its unchanged parts are written back with the same JSON. Parsing alone
 * would turn `2.50` into `2.5`, and the value `null` into a tombstone.
 */

import { itemsOf, mayHaveLongInteger, memberOf, parse, RawJson, type Replacer, stringify } from "./json.js";
import type { Header, Json, ReadOptions } from "./types.js";

/** The member of a parsed record that returns its text. */
const TEXT = Symbol("text");
/** The member of a record that has its `Origin`. It is not enumerable, so logs and comparisons leave it out. */
const ORIGIN = Symbol("origin");

/** Parses the body of a response. The texts of its records are searched only if one of them is written back. */
export function parseResponse(text: string): Json {
  let response = JSON.parse(text);
  const name = response?.records ? "records" : "messages";
  if (!Array.isArray(response?.[name])) return response;
  if (mayHaveLongInteger(text)) response = parse(text);
  const textOf = finderOfItems(text, name);
  for (const [index, record] of response[name].entries()) record[TEXT] = textOf.bind(null, index);
  return response;
}

/** It has a scope of its own, so that a record does not keep all others of its response in memory. */
function finderOfItems(text: string, name: string): (index: number) => string | undefined {
  let items: string[] | undefined;
  return (index) => {
    items ??= itemsOf(memberOf(text, name));
    return items[index];
  };
}

/** Parses the data of a stream's event. */
export function parseRecord(text: string): Json {
  return Object.assign(parse(text), { [TEXT]: () => text });
}

export class Origin {
  /** `received` is the record as the node has sent it. */
  constructor(
    private readonly received: Json,
    private readonly formats: ReadOptions,
    private readonly allHeaders?: Header[],
  ) {}

  static of(record: unknown): Origin | undefined {
    return (record as Json)?.[ORIGIN];
  }

  attachTo<T extends object>(record: T): T {
    return Object.defineProperty(record, ORIGIN, { value: this });
  }

  /** Adds to the fields of a new record what parsing has lost. `replacer` is the one with which they are written. */
  restore(fields: Json, replacer: Replacer): void {
    const { received, formats } = this;
    // A tombstone with a key needs no mark.
    const needsMark = received.tombstone === false || (fields.key ?? null) === null;
    if (fields.value === null && needsMark) fields.tombstone ??= received.tombstone;
    if (fields.headers) fields.all_headers ??= this.allHeaders;
    const formatOf = { key: formats.key_format ?? "string", value: formats.value_format };
    for (const part of ["key", "value"] as const) {
      const data = fields[part];
      if (data === null || data !== received[part] || formatOf[part] === "string") continue;
      const text = memberOf(received[TEXT](), part);
      const json = stringify(data, replacer);
      // An object can be the same one, and yet be changed.
      if (json !== text && json === stringify(parse(text))) fields[part] = new RawJson(text);
    }
  }
}
