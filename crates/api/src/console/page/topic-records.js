// @ts-check
// The records on the page of a topic: its newest ones live, or a search from a time or an offset.

import { link, setQuery } from './data.js';
import { Card, number, PAGE_SIZE, Search, TimeField } from './parts.js';
import { html, useState } from './preact.js';
import { usePage, useTail } from './reading.js';
import { Records } from './record.js';
import { WriteRecord } from './write-record.js';

/** @typedef {Record<string, string | undefined>} Query The parameters of the page's URL. */

/**
 * Reads the records that the URL selects. `source` is for `Page`.
 * @param {string} topic
 * @param {Query} query
 */
export function useTopicRecords(topic, query) {
  const [isPaused, setPaused] = useState(false);
  const { key_prefix, header, value, format, from, until, partition, offset, after } = query;
  const selection = { key_prefix, header, value, key_format: format, value_format: format };
  const isSearch = Boolean(from || until || partition || offset);
  const start = { partition: partition ?? (offset && '0'), offset, from, until, after };
  const tail = useTail(topic, { last: PAGE_SIZE, ...selection }, isPaused || isSearch);
  const search = usePage(topic, isSearch ? { ...start, max_records: PAGE_SIZE, ...selection } : null);
  const records = isSearch ? search.data?.records : tail.data;
  // A search can take seconds, which does not mean that the node is slow.
  const current = isSearch ? { ...search, isStale: Boolean(search.error) && search.isStale } : tail;
  // The filter must stay on the page if it is what the node refuses.
  const source = { ...current, data: [], isPaused: isPaused || isSearch };
  return { topic, query, records, source, isSearch, page: search.data, isPaused, setPaused };
}

/** @typedef {ReturnType<typeof useTopicRecords>} Reading */

/** @param {{reading: Reading}} props */
export function RecordActions({ reading: { topic, records, isSearch, isPaused, setPaused } }) {
  const showNewest = () => setQuery({ from: null, until: null, partition: null, offset: null });
  return html`
    ${isSearch ? html`<button onClick=${showNewest}>Show the newest</button>` : html`<button onClick=${() => setPaused(!isPaused)}>${isPaused ? 'Resume' : 'Pause'}</button>`}
    <${WriteRecord} topic=${topic} example=${records?.find(it => it.value_schema || it.key_schema)} />`;
}

/**
 * @param {Reading} reading
 * @param {string} [heldBack]
 */
function emptyText({ records, source, isSearch, isPaused, page }, heldBack) {
  if (source.error) return 'No records were read.';
  if (!records) return isPaused && !isSearch ? 'Resume to read the records.' : 'Reading…';
  if (page?.has_more) return 'No record was found so far.';
  return heldBack || (isSearch ? 'There are no records from here on.' : 'No records yet. New ones will appear here.');
}

/** @param {{reading: Reading}} props */
function SearchPager({ reading: { topic, query, page } }) {
  if (!page) return null;
  const gaps = page.gaps?.map(it => `Kafka has deleted the records of partition ${it.partition} before offset ${number(it.to)}. `);
  const isShort = page.has_more && page.records.length < PAGE_SIZE;
  return html`
    <div class="pager">
      <span>${gaps}${isShort && 'The search has not reached the end yet.'}${!page.has_more && page.records.length > 0 && 'There are no more.'}</span>
      ${query.after && html`<button onClick=${() => setQuery({})}>First</button>`}
      ${page.has_more && html`<a class="button" href=${link('topics', topic, { ...query, after: page.cursor })}>Next</a>`}
    </div>`;
}

/**
 * `heldBack` describes an open transaction that can hide records.
 * @param {{reading: Reading, heldBack?: string}} props
 */
export function TopicRecords({ reading, heldBack }) {
  const { query, records } = reading;
  return html`
    <div class="toolbar">
      <${Search} query=${query} name="key_prefix" isExact label="Key begins with" />
      <${Search} query=${query} name="header" isExact label="Header, as name=value" />
      <${Search} query=${query} name="value" isExact label="JSON field, as /status=paid" />
      <select aria-label="Format" value=${query.format ?? ''} onChange=${(/** @type {{target: HTMLSelectElement}} */ event) => setQuery({ format: event.target.value })}>
        <option value="">Text, or JSON by its schema</option>
        <option value="string">Text, without schemas</option>
        <option value="binary">Bytes, as base64</option>
      </select>
    </div>
    <div class="toolbar">
      <${TimeField} query=${query} name="from" label="From" clears=${['offset']} />
      <${TimeField} query=${query} name="until" label="until" />
      <${Search} query=${query} name="partition" inputmode="numeric" label="Partition" />
      <${Search} query=${query} name="offset" inputmode="numeric" label="From offset" clears=${['from']} />
    </div>
    <${Card}>
      <${Records} records=${records ?? []} empty=${emptyText(reading, heldBack)} />
      <${SearchPager} reading=${reading} />
    <//>`;
}
