/** Reads and writes JSON without the changes that `JSON.parse` and `JSON.stringify` make to numbers. */

import type { Json } from "./types.js";

/** Matches every integer with 16 digits or more, and little else. */
const LONG_INTEGER = /(?:^|[-:,[\s])(\d{16,})(?=$|[,\]}\s])/g;
/** Rules out most texts five times faster. V8 skips ahead only if the digits are written out, not with `{16}`. */
const SIXTEEN_DIGITS = new RegExp("\\d".repeat(16));
export const INTEGER = /^-?\d+$/;
const MAX_PLAIN_DEPTH = 100;
const SEPARATORS = " \t\r\n,:";
const ENDS_OF_LITERAL = " \t\r\n,]}";

export type Replacer = (this: Json, name: string, value: unknown) => unknown;

/** A JSON text that `stringify` writes as it is. */
export class RawJson {
  constructor(public text: string) {}
}

let randomPlaceholder: string | undefined;

/** A string that no record has. workerd allows no random values while it loads a module. */
function placeholder(): string {
  randomPlaceholder ??= crypto.getRandomValues(new Uint32Array(4)).join("-");
  return randomPlaceholder;
}

/** True for every text that has an integer beyond 2^53. A time in microseconds has 16 digits too, but is smaller. */
export function mayHaveLongInteger(text: string): boolean {
  if (!SIXTEEN_DIGITS.test(text)) return false;
  return text.matchAll(LONG_INTEGER).some(([, digits]) => !Number.isSafeInteger(Number(digits)));
}

/** Like `JSON.parse`, but an integer beyond 2^53 is a `bigint`. The text must be valid. */
export function parse(text: string): Json {
  if (!mayHaveLongInteger(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, { source = "" }) =>
    INTEGER.test(source) && !Number.isSafeInteger(value) ? BigInt(source) : value,
  );
}

/** Like `JSON.stringify`, but it also writes a `bigint` and a `RawJson`. `replacer` checks all other values. */
export function stringify(value: unknown, replacer?: Replacer): string {
  // A replacer makes `JSON.stringify` several times slower.
  if (isPlain(value)) return JSON.stringify(value);
  const texts: string[] = [];
  const json = JSON.stringify(value, function (name, each) {
    if (typeof each === "bigint") texts.push(`${each}`);
    else if (each instanceof RawJson) texts.push(each.text);
    else return replacer ? replacer.call(this, name, each) : each;
    return placeholder();
  });
  let next = 0;
  return texts.length ? json.replaceAll(`"${placeholder()}"`, () => texts[next++] as string) : json;
}

/** Whether `JSON.stringify` certainly keeps a value as it is. The limit of the depth ends a cycle. */
function isPlain(value: Json, depth = 0): boolean {
  if (typeof value === "string" || typeof value === "boolean" || value === null) return true;
  if (typeof value === "number") return Number.isFinite(value);
  if (typeof value !== "object" || value.toJSON || depth > MAX_PLAIN_DEPTH) return false;
  if (Array.isArray(value)) {
    // Unlike `every`, this visits the holes.
    for (const item of value) if (!isPlain(item, depth + 1)) return false;
    return true;
  }
  if (Object.getPrototypeOf(value) !== Object.prototype) return false;
  for (const name in value) if (value[name] !== undefined && !isPlain(value[name], depth + 1)) return false;
  return true;
}

/** Returns the texts of the items of a valid array, or of the names and values of an object in turn. */
export function itemsOf(text: string): string[] {
  const items: string[] = [];
  let depth = 0;
  let itemStart = 0;
  for (let start = 0; start < text.length;) {
    const first = text.charAt(start);
    const end = endOfToken(text, start);
    if (depth === 1) itemStart = start;
    if (first === "{" || first === "[") {
      depth++;
    } else {
      if (first === "}" || first === "]") depth--;
      if (depth === 1 && !SEPARATORS.includes(first)) items.push(text.slice(itemStart, end));
    }
    start = end;
  }
  return items;
}

/** Returns the text of a member of a valid object. Its name must have no escapes. */
export function memberOf(text: string, name: string): string {
  const items = itemsOf(text);
  return items.find((_, index) => index % 2 === 1 && items[index - 1] === `"${name}"`) ?? "null";
}

/** A token is a string, a number, a word, or any other single character. */
function endOfToken(text: string, start: number): number {
  const first = text.charAt(start);
  let end = start + 1;
  if (first === '"') {
    while (end < text.length && text[end] !== '"') end += text[end] === "\\" ? 2 : 1;
    return end + 1;
  }
  if (SEPARATORS.includes(first) || "[]{}".includes(first)) return end;
  while (end < text.length && !ENDS_OF_LITERAL.includes(text.charAt(end))) end++;
  return end;
}
