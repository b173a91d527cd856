/** Reads and writes JSON without the changes that `JSON.parse` and `JSON.stringify` make to numbers. */

import type { Json } from "./types.js";

/** Matches every integer with 16 digits or more, and little else. */
const LONG_INTEGER = /(?:^|[-:,[\s])(\d{16,})(?=$|[,\]}\s])/g;
/** Rules out most texts five times faster. V8 skips ahead only if the digits are written out, not with `{16}`. */
const SIXTEEN_DIGITS = new RegExp("\\d".repeat(16));
export const INTEGER = /^-?\d+$/;
const MAX_PLAIN_DEPTH = 100;
const OPENING = /\s*[[{]\s*/y;
const SEPARATORS = /[\s,:]*/y;
const LITERAL = /[^\s,\]}]+/y;
// Comparing codes is several times faster than comparing characters.
const QUOTE = 0x22;
const COMMA = 0x2c;
const MINUS = 0x2d;
const ZERO = 0x30;
const NINE = 0x39;
const BACKSLASH = 0x5c;
const OPENING_BRACKET = 0x5b;
const CLOSING_BRACKET = 0x5d;
const OPENING_BRACE = 0x7b;
const CLOSING_BRACE = 0x7d;

export type Replacer = (this: Json, name: string, value: unknown) => unknown;

/** A JSON text that `stringify` writes as it is. */
export class RawJson {
  constructor(readonly text: string) {}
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
  let start = endOf(OPENING, text, 0);
  while (!"]}".includes(text.charAt(start))) {
    const end = endOfItem(text, start);
    items.push(text.slice(start, end));
    start = endOf(SEPARATORS, text, end);
  }
  return items;
}

/** Returns the text of a member of a valid object. Its name must have no escapes. */
export function memberOf(text: string, name: string): string {
  const items = itemsOf(text);
  return items.find((_, index) => index % 2 === 1 && items[index - 1] === `"${name}"`) ?? "null";
}

/** The name of a member, or the index of an item. */
export type Step = string | number;

/**
 * Visits the numbers of a valid text that are `wanted`, each with the descendant of `root` for its place. A reviver of
 * `JSON.parse` also gets their texts, but is many times slower.
 */
export function visitNumbers<Place extends { child(step: Step): Place }>(
  json: string,
  root: Place,
  wanted: ReadonlySet<string>,
  visit: (text: string, place: Place, start: number) => void,
): void {
  // The arrays and objects that are open. `index` is that of the current item or member.
  const parents: { place: Place; isArray: boolean; index: number }[] = [];
  // Where a number, an array or an object begins in an object, the last string is its name.
  let startOfString = 0;

  function currentPlace(): Place {
    const parent = parents.at(-1);
    return parent?.place.child(parent.isArray ? parent.index : stringAt(json, startOfString)) ?? root;
  }

  let end = 0;
  while (end < json.length) {
    const start = end;
    const code = json.charCodeAt(end++);
    if (code === QUOTE) {
      startOfString = start;
      end = endOfString(json, end);
    } else if (code === COMMA) {
      const parent = parents.at(-1);
      if (parent) parent.index++;
    } else if (code === OPENING_BRACE || code === OPENING_BRACKET) {
      parents.push({ place: currentPlace(), isArray: code === OPENING_BRACKET, index: 0 });
    } else if (code === CLOSING_BRACE || code === CLOSING_BRACKET) {
      parents.pop();
    } else if (code === MINUS || (code >= ZERO && code <= NINE)) {
      end = endOf(LITERAL, json, start);
      const text = json.slice(start, end);
      if (wanted.has(text)) visit(text, currentPlace(), start);
    }
  }
}

/** `start` is at the opening quote. */
function stringAt(json: string, start: number): string {
  const text = json.slice(start, endOfString(json, start + 1));
  return text.includes("\\") ? JSON.parse(text) : text.slice(1, -1);
}

function endOfItem(text: string, start: number): number {
  if (!'"[{'.includes(text.charAt(start))) return endOf(LITERAL, text, start);
  let depth = 0;
  let end = start;
  do {
    const code = text.charCodeAt(end++);
    if (code === QUOTE) end = endOfString(text, end);
    else if (code === OPENING_BRACE || code === OPENING_BRACKET) depth++;
    else if (code === CLOSING_BRACE || code === CLOSING_BRACKET) depth--;
  } while (depth > 0 && end < text.length);
  return end;
}

/** `start` is behind the opening quote. */
function endOfString(text: string, start: number): number {
  let quote = text.indexOf('"', start);
  while (quote >= 0 && isEscaped(text, quote)) quote = text.indexOf('"', quote + 1);
  return quote < 0 ? text.length : quote + 1;
}

function isEscaped(text: string, index: number): boolean {
  let backslashes = 0;
  while (text.charCodeAt(index - backslashes - 1) === BACKSLASH) backslashes++;
  return backslashes % 2 === 1;
}

/** `pattern` must be sticky, and match at `start`. */
function endOf(pattern: RegExp, text: string, start: number): number {
  pattern.lastIndex = start;
  return pattern.test(text) ? pattern.lastIndex : text.length;
}
