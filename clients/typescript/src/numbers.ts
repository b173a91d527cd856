/**
 * Gives the unchanged numbers of a changed key or value the text that was read.
 *
 * Parsing turns `2.50` into `2.5`, and rounds a long fraction. A number counts as unchanged if the input has its value
 * at the same place, or else in a member of the same name, or else anywhere. The last does not apply to whole numbers:
 * a handler's own `1` must not become `1.0`.
 */

import { INTEGER, type Step, visitNumbers } from "./json.js";

/** Matches `-0` and every number with a fraction or an exponent, and little else. */
const FRACTION = /(?<=^|[:,[\s])(?:-?\d+[.eE][\d.eE+-]+|-0)(?=$|[,\]}\s])/g;

/** True for every JSON text with a number that would be written with another text. */
export const mayHaveUnusualNumber = (json: string) => json.matchAll(FRACTION).some(([text]) => isUnusual(text));

const isUnusual = (text: string) => `${Number(text)}` !== text;

/** Returns the text with which a number is written after parsing. A long integer is a `bigint`, which is exact. */
const usualText = (text: string) => (INTEGER.test(text) && text !== "-0" ? text : `${Number(text)}`);

/** Returns `json`, a result of `stringify`, with the texts from `source`. */
export function keepNumberTexts(json: string, source: string): string {
  // Often only a few values have an unusual text, and the others need no place.
  const unusual = source.match(FRACTION)?.filter(isUnusual) ?? [];
  if (!unusual.length) return json;
  const affected = new Set([...unusual, ...unusual.map(usualText)]);
  const anywhere: Texts = new Map();
  const root = new Place();
  visitNumbers(source, root, affected, (text, place) => {
    const usual = usualText(text);
    place.number = { text, usual };
    remember(place.textsOfName, usual, text);
    if (!Number.isSafeInteger(Number(usual))) remember(anywhere, usual, text);
  });
  let result = "";
  let copied = 0;
  visitNumbers(json, root, affected, (usual, { number, textsOfName }, start) => {
    const text = number?.usual === usual ? number.text : (textsOfName.get(usual) ?? anywhere.get(usual) ?? usual);
    if (text === usual) return;
    result += json.slice(copied, start) + text;
    copied = start + usual.length;
  });
  return result + json.slice(copied);
}

/** The texts that were read, by their usual text. `null` where numbers with the same value have different texts. */
type Texts = Map<string, string | null>;

function remember(texts: Texts, usual: string, text: string): void {
  texts.set(usual, texts.has(usual) && texts.get(usual) !== text ? null : text);
}

/** Places form a tree, because the time to compare whole paths would grow with their depth. */
class Place {
  /** What was read here. */
  number?: { text: string; usual: string };
  private children?: Map<Step, Place>;

  /** `textsOfName` is the entry of `textsByName` for the nearest member. */
  constructor(
    private readonly textsByName = new Map<string, Texts>(),
    readonly textsOfName: Texts = new Map(),
  ) {}

  child(step: Step): Place {
    this.children ??= new Map();
    let child = this.children.get(step);
    if (!child) {
      child = new Place(this.textsByName, typeof step === "string" ? this.textsOf(step) : this.textsOfName);
      this.children.set(step, child);
    }
    return child;
  }

  private textsOf(name: string): Texts {
    if (!this.textsByName.has(name)) this.textsByName.set(name, new Map());
    return this.textsByName.get(name) as Texts;
  }
}
