// @ts-check
// Writes one record exactly as it was typed.

import { isRefusal, sendOnce, withQuery } from './data.js';
import { Dialog, DialogButton } from './dialog.js';
import { useFields } from './parts.js';
import { html, useState } from './preact.js';
import { topicPath } from './reading.js';

/** @import { ApiRequest, Failure } from './data.js' */
/** @import { Part, StoredRecord } from './record.js' */

const FORMATS = { string: 'Text', binary: 'Bytes, as base64', json: 'JSON', avro: 'Avro, as JSON', protobuf: 'Protobuf, as JSON', json_schema: 'JSON Schema' };
/** Not a format of the API: the value is Kafka's null. */
const TOMBSTONE = 'tombstone';

/**
 * Returns the JSON for a key or value in a request; `undefined` if the text should be JSON and is not. Parsing and
 * writing it again would round its numbers.
 * @param {string} format
 * @param {string} typed
 */
function jsonOf(format, typed) {
  if (format === 'string' || format === 'binary') return JSON.stringify(typed);
  try {
    JSON.parse(typed);
    return typed;
  } catch {
    return undefined;
  }
}

/**
 * Each line is `name: value`. Names can repeat, and only the space after the colon is dropped.
 * @param {string} typed
 */
function headersOf(typed) {
  const lines = typed.split('\n').filter(Boolean);
  return lines.map(line => line.split(/: ?(.*)/s)).map(([key, value = '']) => ({ key, value }));
}

/** @param {{offsets: {partition?: number, offset?: number, error?: {detail: string}}[]}} response */
function written({ offsets: [{ partition, offset, error }] }) {
  if (error) throw new Error(error.detail);
  return `Written to partition ${partition}, at offset ${offset}.`;
}

/**
 * An error that is not from Sluice means that the response was lost, for example at a proxy.
 * @param {Failure} error
 */
const isOutcomeUnknown = error => (error.isProblem ? error.code === 'outcome_unknown' : !isRefusal(error));

/** @param {{topic: string, example?: StoredRecord}} props */
function RecordForm({ topic, example }) {
  /** @param {Part} part */
  const formatOf = part => example?.[`${part}_schema`]?.format ?? 'string';
  const { values, field } = useFields({ key_format: formatOf('key'), value_format: formatOf('value') });
  const { key_format, value_format, key = '', value = '', headers = '' } = values;
  const isTombstone = value_format === TOMBSTONE;
  const keyJson = key === '' ? 'null' : jsonOf(key_format, key);
  const valueJson = isTombstone ? 'null' : jsonOf(value_format, value);
  // Without the mark, JSON's `null` would be stored as a tombstone.
  const nullMark = valueJson?.trim() === 'null' ? `,"tombstone":${isTombstone}` : '';
  const body = () => `{"records":[{"key":${keyJson},"value":${valueJson}${nullMark},"headers":${JSON.stringify(headersOf(headers))}}]}`;
  const path = withQuery(`${topicPath(topic)}/produce`, { key_format, value_format: isTombstone ? 'string' : value_format });
  const options = Object.entries(FORMATS).map(([format, label]) => html`<option value=${format}>${label}</option>`);
  // An idempotency key would make a repeat safe, but it needs the ACLs of transactions.
  const [mayBeWritten, setMayBeWritten] = useState(false);
  /** @type {(path: string, request: ApiRequest) => Promise<any>} */
  const write = (path, request) =>
    sendOnce(path, request).catch(error => {
      if (!isOutcomeUnknown(error)) throw error;
      setMayBeWritten(true);
      throw new Error('The write was not confirmed, but the record may have been written. Look for it in the topic first, or it may be stored twice.');
    });
  return html`
    <${Dialog} label=${mayBeWritten ? 'Write it again' : 'Write a record'} danger=${mayBeWritten} question="Write a record to ${topic}?"
      path=${path} body=${body} run=${write} done=${written} isIncomplete=${!keyJson || !valueJson}>
      <div class="fields">
        <label>Key format<select ...${field('key_format')}>${options}</select></label>
        <label>Value format<select ...${field('value_format')}>${options}<option value=${TOMBSTONE}>None: a tombstone</option></select></label>
      </div>
      <label>Key<input ...${field('key')} placeholder="None" autofocus /></label>
      ${!isTombstone && html`<label>Value<textarea ...${field('value')} rows="5" /></label>`}
      <label>Headers<textarea ...${field('headers')} rows="2" placeholder="name: value" /></label>
      ${(!keyJson || !valueJson) && html`<p class="faint">In this format, the ${keyJson ? 'value' : 'key'} must be valid JSON.</p>`}
    <//>`;
}

/**
 * `example` is a record of the topic. The form begins with the formats of its schemas.
 * @param {{topic: string, example?: StoredRecord}} props
 */
export const WriteRecord = props => html`<${DialogButton} label="Write a record"><${RecordForm} ...${props} /><//>`;
