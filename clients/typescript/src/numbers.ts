/**
 * Gives the unchanged numbers of a changed key or value the text that was read.
 *
 * Parsing turns `2.50` into `2.5`, and rounds a long fraction. A number counts as unchanged if the input has its value
 * at the same place, or else in a member of the same name, or else anywhere. The last does not apply to whole numbers:
 * a handler's own `1` must not become `1.0`.
 */

import { INTEGER, RawJson, stringify } from "./json.js";
import type { Json } from "./types.js";

/** Matches every number with a fraction or an exponent, and little else. */
const FRACTION = /(?<=^|[:,[\s])-?\d+[.eE][\d.eE+-]+(?=$|[,\]}\s])/g;

/** True for every JSON text with a number that would be written with another text. */
export const mayHaveUnusualNumber = (json: string) =>
  json.match(FRACTION)?.some((text) => `${Number(text)}` !== text) ?? false;

/** Returns `json` with the texts from `source`. */
export function keepNumberTexts(json: string, source: string): string {
  if (!mayHaveUnusualNumber(source)) return json;
  // `null` where numbers with the same value have different texts.
  const texts = new Map<string, string | null>();
  visitNumbers(withNumberTexts(source), ({ text }, clues) => {
    for (const clue of clues) texts.set(clue, texts.has(clue) && texts.get(clue) !== text ? null : text);
  });
  const output = withNumberTexts(json);
  visitNumbers(output, (number, clues) => {
    number.text = clues.map((clue) => texts.get(clue)).find(Boolean) ?? number.text;
  });
  return stringify(output);
}

const withNumberTexts = (json: string): Json =>
  JSON.parse(json, (_, value, { source = "" }) => (typeof value === "number" ? new RawJson(source) : value));

/** `visit` also gets what identifies each number, the most exact first. */
function visitNumbers(data: Json, visit: (number: RawJson, clues: string[]) => void, path = "", name = ""): void {
  if (data instanceof RawJson) {
    // A `bigint` is exact.
    const value = INTEGER.test(data.text) ? data.text : `${Number(data.text)}`;
    const clues = [`${value} at ${path}`, `${value} in ${name}`];
    visit(data, Number.isSafeInteger(Number(value)) ? clues : [...clues, value]);
  } else if (typeof data === "object" && data !== null) {
    for (const [step, member] of Object.entries(data)) {
      visitNumbers(member, visit, `${path}/${step}`, Array.isArray(data) ? name : step);
    }
  }
}
