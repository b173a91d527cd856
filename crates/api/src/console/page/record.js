// @ts-check
// Shows records as they are stored, for all views. Keys and values arrive as text (`as_text`) and are never parsed for
// display, because that would reorder members, drop repeated ones and round numbers.

import { dateTime, due, number, text } from './parts.js';
import { html, useState } from './preact.js';

/** @import { Markup } from './preact.js' */

/**
 * @typedef {{key: string, value: string | null, value_encoding?: string}} Header
 * @typedef {{format: string, id?: number, guid?: string, global_id?: number, message_type?: string}} RecordSchema
 * @typedef {'key' | 'value'} Part
 */

/**
 * @typedef {object} StoredRecord
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestamp
 * @property {string | null} key
 * @property {string | null} value
 * @property {string} [key_encoding]
 * @property {string} [value_encoding]
 * @property {string} [key_error]
 * @property {string} [value_error]
 * @property {RecordSchema} [key_schema]
 * @property {RecordSchema} [value_schema]
 * @property {Header[]} headers
 */

/** The most characters of a key or value in a row, and until the user asks for all. */
const MAX_LINE = 300;
const MAX_TEXT = 100000;
/** The most headers until the user asks for all. A record can have half a million. */
const MAX_HEADERS = 1000;
/** Deeper levels of JSON are not indented further, or the spaces would grow with the square of the depth. */
const MAX_INDENTS = 20;

/** What a reader would miss or misread: characters without a shape, and spaces at either end. */
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}\u00a0]+|^ +|(?<! ) +$)/u;
const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s[\]{},:"]+/g;

/** @param {Markup} label A word of the console within stored text. */
const mark = label => html`<span class="mark">${label}</span>`;

/** @param {string} character */
function escaped(character) {
  const short = { ' ': '␣', '\n': '\\n', '\r': '\\r', '\t': '\\t' }[character];
  return short ?? `\\u{${character.codePointAt(0)?.toString(16)}}`;
}

/**
 * Shows a text from a record, such as a key. In a block, line breaks and tabs stay as they are.
 * @param {string} stored
 */
export function storedText(stored, { max = MAX_LINE, isBlock = false } = {}) {
  if (stored === '') return mark('empty');
  /** @type {(part: string, index: number) => Markup} */
  const visible = (part, index) => {
    const isLayout = isBlock && /^[\n\t]+$/.test(part);
    return index % 2 === 0 || isLayout ? part : mark(Array.from(part, it => (isBlock && it === '\n' ? it : escaped(it))).join(''));
  };
  const parts = stored.slice(0, max).split(INVISIBLE);
  return html`<code class="stored">${parts.map(visible)}${stored.length > max && mark('…')}</code>`;
}

/**
 * Shows the key of a message, or its tenant. The API leaves it out if there is none, or if it is hidden.
 * @param {string | null} key
 */
export const storedKey = key => text(key == null ? null : storedText(key));

/**
 * Shows the key or the value of a record.
 * @param {StoredRecord} record
 * @param {Part} part
 * @param {{max?: number, isBlock?: boolean}} [options]
 */
export function storedPart(record, part, options) {
  const stored = record[part];
  if (stored === null) return mark(part === 'key' ? 'no key' : 'tombstone');
  return [record[`${part}_encoding`] && [mark('base64'), ' '], storedText(stored, options)];
}

/** @param {string} stored */
function isJsonTree(stored) {
  try {
    return JSON.parse(stored) instanceof Object;
  } catch {
    return false;
  }
}

/**
 * Changes only the white space between the tokens.
 * @param {string} json
 */
function indented(json) {
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(Math.min(depth, MAX_INDENTS))}`;
  const tokens = (json.match(JSON_TOKEN) ?? []).map(token => {
    const opens = token === '{' || token === '[';
    const closes = token === '}' || token === ']';
    depth += Number(opens) - Number(closes);
    if (closes) return newLine() + token;
    if (opens || token === ',') return token + newLine();
    return token === ':' ? ': ' : token;
  });
  return tokens.join('');
}

/**
 * The local time with its date and milliseconds. A producer can set any number, and -1 means none.
 * @param {number} timestamp
 */
function recordTime(timestamp) {
  if (timestamp < 0) return mark('none');
  const date = new Date(timestamp);
  return date.toJSON() ? `${dateTime(timestamp)}.${String(date.getMilliseconds()).padStart(3, '0')}` : timestamp;
}

/**
 * When queues deliver the record; `NaN` if it has no delay.
 * @param {StoredRecord} record
 */
function dueAt({ headers }) {
  const deliverAt = String(headers.findLast(it => it.key === 'sluice-deliver-at')?.value).replaceAll('"', '');
  return Number(deliverAt) || Date.parse(deliverAt);
}

/**
 * Says why a key or value is not shown as its bytes.
 * @param {StoredRecord} record
 * @param {Part} part
 */
function conversion(record, part) {
  const schema = record[`${part}_schema`];
  const error = record[`${part}_error`];
  const name = schema && [schema.format, schema.id ?? schema.global_id ?? schema.guid, schema.message_type].filter(it => it != null).join(' ');
  const reason = schema ? `Decoded with the schema ${name}.` : error && `Shown as base64, because ${error}.`;
  return reason && html`<p class="faint">${reason}</p>`;
}

/**
 * Everything that a record has.
 * @param {{record: StoredRecord}} props
 */
export function RecordDetails({ record }) {
  // Decoded JSON has no layout of its own.
  const [isIndented, setIndented] = useState(Boolean(record.value_schema));
  const [showsAll, setShowsAll] = useState(false);
  const { partition, offset, timestamp, key, value, headers } = record;
  const max = showsAll ? Infinity : MAX_TEXT;
  const shown = isIndented && value !== null ? { ...record, value: indented(value) } : record;
  const texts = [key, shown.value, ...headers.flatMap(it => [it.key, it.value])];
  const isCut = !showsAll && (headers.length > MAX_HEADERS || texts.some(it => it !== null && it.length > max));
  /** @param {Header} header */
  const headerRow = header => html`
    <dt>${storedText(header.key, { max })}</dt>
    <dd>${header.value_encoding && [mark('base64'), ' ']}${header.value === null ? mark('null') : storedText(header.value, { max })}</dd>`;
  return html`
    <div class="record">
      <div>
        <pre>${storedPart(shown, 'value', { max, isBlock: true })}</pre>
        ${conversion(record, 'value')}
        <div class="actions">
          ${value !== null && isJsonTree(value) && html`<button class="chip" aria-pressed=${String(isIndented)} onClick=${() => setIndented(!isIndented)}>Indent</button>`}
          ${isCut && html`<button onClick=${() => setShowsAll(true)}>A part is left out. Show all</button>`}
        </div>
      </div>
      <dl>
        <dt>Key</dt><dd>${storedPart(record, 'key', { max })}${conversion(record, 'key')}</dd>
        <dt>Partition / offset</dt><dd>${partition} / ${offset}</dd>
        <dt>Local time</dt><dd>${recordTime(timestamp)}</dd>
        <dt>Timestamp</dt><dd>${timestamp}</dd>
        ${dueAt(record) > 0 && html`<dt>Due in queues</dt><dd>${dateTime(dueAt(record))}</dd>`}
        <dt>Headers</dt><dd>${number(headers.length)}</dd>
        ${headers.slice(0, showsAll ? Infinity : MAX_HEADERS).map(headerRow)}
      </dl>
    </div>`;
}

/** @param {{record: StoredRecord, note: Markup, startsOpen?: boolean}} props */
function RecordRow({ record, note, startsOpen }) {
  const [isOpen, setOpen] = useState(startsOpen);
  const delay = dueAt(record) > Date.now() && html`<b>${due(dueAt(record))}</b> `;
  return html`
    <details open=${isOpen} ontoggle=${(/** @type {{target: HTMLDetailsElement}} */ event) => setOpen(event.target.open)}>
      <summary>
        <time>${recordTime(record.timestamp)}</time>
        <span class="faint">${record.partition} / ${record.offset}</span>
        <span>${storedPart(record, 'key')}</span>
        <span>${note && html`<b>${note}</b> `}${delay}${storedPart(record, 'value')}</span>
      </summary>
      ${isOpen && html`<${RecordDetails} record=${record} />`}
    </details>`;
}

/**
 * A list of records. `note` and `actions` return a text and the buttons for one.
 * @param {{records: StoredRecord[], note?: (it: StoredRecord) => Markup, actions?: (it: StoredRecord) => Markup, isFirstOpen?: boolean, empty: Markup}} props
 */
export function Records({ records, note, actions, isFirstOpen, empty }) {
  if (!records.length) return html`<p class="empty">${empty}</p>`;
  /** @type {(record: StoredRecord, index: number) => Markup} */
  const row = (record, index) => html`
    <div class="row" key="${record.partition}/${record.offset}">
      <${RecordRow} record=${record} note=${note?.(record)} startsOpen=${isFirstOpen && index === 0} />
      ${actions && html`<div class="row-actions">${actions(record)}</div>`}
    </div>`;
  return html`
    <div class="records">
      <div class="heading"><span>Local time</span><span>Partition / offset</span><span>Key</span><span>Value</span></div>
      ${records.map(row)}
    </div>`;
}
