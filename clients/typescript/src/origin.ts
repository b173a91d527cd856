/**
 * Remembers how a record was read, so that its unchanged parts are written back with the same JSON. Parsing alone
 * would turn `2.50` into `2.5`, and the value `null` into a tombstone.
 */

import { itemsOf, mayHaveLongInteger, memberOf, parse, RawJson, type Replacer, stringify } from "./json.js";
import { keepNumberTexts, mayHaveUnusualNumber } from "./numbers.js";
import type { Header, Json, ReadOptions } from "./types.js";

// The members of a parsed record that say where its text is.
const SOURCE = Symbol("source");
const INDEX = Symbol("index");
/** The member of a record that has its `Origin`. It is not enumerable, so logs and comparisons leave it out. */
const ORIGIN = Symbol("origin");

/** Parses the body of a response. The texts of its records are searched only if one of them is written back. */
export function parseResponse(text: string): Json {
  let response = JSON.parse(text);
  if (response?.reply) return { ...response, reply: parseRecord(memberOf(text, "reply")) };
  const name = response?.records ? "records" : "messages";
  if (!Array.isArray(response?.[name])) return response;
  if (mayHaveLongInteger(text)) response = parse(text);
  const source = new Source(text, name);
  for (const [index, record] of response[name].entries()) {
    record[SOURCE] = source;
    record[INDEX] = index;
  }
  return response;
}

/** Parses one record, such as the data of a stream's event. */
export function parseRecord(text: string): Json {
  const record = parse(text);
  record[SOURCE] = new Source(text);
  return record;
}

/** The text of one record, or of a response that has its records in the member `name`. */
class Source {
  private items?: string[];
  private isUnusual?: boolean;

  constructor(
    private readonly text: string,
    private readonly name?: string,
  ) {}

  mayHaveUnusualNumber(index: number): boolean {
    // Searching the whole text is much faster than `textOf`.
    this.isUnusual ??= mayHaveUnusualNumber(this.text);
    return this.isUnusual && mayHaveUnusualNumber(this.textOf(index));
  }

  textOf(index: number): string {
    if (!this.name) return this.text;
    this.items ??= itemsOf(memberOf(this.text, this.name));
    return this.items[index] as string;
  }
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
    const source: Source = received[SOURCE];
    const formatOf = { key: formats.key_format ?? "string", value: formats.value_format };
    for (const part of ["key", "value"] as const) {
      const data = fields[part];
      const isUnchanged = data === received[part];
      const mayHaveNumber = typeof data === "number" || typeof data === "object";
      if (data === null || formatOf[part] === "string" || fields[`${part}_encoding`]) continue;
      if (!isUnchanged && !(mayHaveNumber && source.mayHaveUnusualNumber(received[INDEX]))) continue;
      const text = memberOf(source.textOf(received[INDEX]), part);
      const json = stringify(data, replacer);
      // An object can be the same one, and yet be changed.
      const isPassedOn = json === text || (isUnchanged && json === stringify(parse(text)));
      fields[part] = new RawJson(isPassedOn ? text : keepNumberTexts(json, text));
    }
  }
}
