// @ts-check
// The records on the page of a topic: its newest ones live, or a search from a time or an offset.

import { link, setQuery } from './data.js';
import { Card, clock, number, PAGE_SIZE, Search, TimeField } from './parts.js';
import { html, useState } from './preact.js';
import { MAX_LIVE_RECORDS, usePage, useTail } from './reading.js';
import { Records } from './record.js';
import { WriteRecord } from './write-record.js';

/** @import { Gap } from './reading.js' */

/**
 * @typedef {Record<string, string | undefined>} Query The parameters of the page's URL.
 * @typedef {{partition: number, first_offset: number | null, end_offset: number | null}} Partition
 */

/** The most partitions that are offered for an offset. */
const MAX_CHOICES = 20;

/**
 * Reads the records that the URL selects. `source` is for `Page`.
 * @param {string} topic
 * @param {Query} query
 * @param {Partition[]} [partitions] All of them, in their order.
 */
export function useTopicRecords(topic, query, partitions) {
  const [isPaused, setPaused] = useState(false);
  const { key_prefix, header, value, format, from, until, offset, after } = query;
  const selection = { key_prefix, header, value, key_format: format, value_format: format };
  const isSearch = Boolean(from || until || query.partition || offset || after);
  const partition = query.partition ?? (offset && partitions?.length === 1 ? '0' : undefined);
  const lacksPartition = Boolean(offset && !partition);
  const start = { partition, offset, from, until, after };
  const tail = useTail(topic, selection, isPaused || isSearch);
  const search = usePage(topic, isSearch && !lacksPartition ? { ...start, max_records: PAGE_SIZE, ...selection } : null);
  // A stream does not tell when Kafka deletes records that it has sent.
  const existing = tail.data?.filter(it => it.offset >= (partitions?.[it.partition]?.first_offset ?? 0));
  const records = isSearch ? search.data?.records : existing;
  // A search can take seconds, which does not mean that the node is slow.
  const current = isSearch ? { ...search, isStale: Boolean(search.error) && search.isStale } : tail;
  // The filter must stay on the page if it is what the node refuses.
  const source = { ...current, data: [], isPaused: isPaused || isSearch };
  const isFiltered = Boolean(key_prefix || header || value);
  return { topic, query, partitions, records, source, tail, isSearch, isFiltered, lacksPartition, page: search.data, isPaused, setPaused };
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
 * Asks for the partition of an offset, and offers those that have it.
 * @param {Reading} reading
 */
function partitionChoice({ topic, query, partitions = [] }) {
  const offset = Number(query.offset);
  const having = partitions.filter(it => (it.first_offset ?? 0) <= offset && offset < (it.end_offset ?? 0));
  const links = having.slice(0, MAX_CHOICES).map((it, index) => {
    const target = link('topics', topic, { ...query, partition: String(it.partition) });
    return [index > 0 && ', ', html`<a href=${target}>${it.partition}</a>`];
  });
  const offer = links.length > 0 && [' These have this offset: ', links, having.length > links.length && ' and others', '.'];
  return ['Enter a partition too, because each has its own offsets.', offer];
}

/** @param {Query} query */
const inPartition = ({ partition }) => (partition ? ` in partition ${partition}` : '');

/**
 * @param {Reading} reading
 * @param {string} [heldBack]
 */
function emptyText(reading, heldBack) {
  const { query, records, source, isSearch, isFiltered, isPaused, page } = reading;
  if (source.error) return 'No records were read.';
  if (reading.lacksPartition) return partitionChoice(reading);
  if (!records) return isPaused && !isSearch ? 'Resume to read the records.' : 'Reading…';
  if (page?.has_more) return 'No record was found so far.';
  const range = `${inPartition(query)} ${query.until ? 'in this period' : 'from here on'}`;
  if (!isFiltered) return heldBack || (isSearch ? `There are no records${range}.` : 'No records yet. New ones will appear here.');
  // The node searches backwards only for some seconds.
  const none = isSearch ? `No record${range} matches the filter.` : 'No recent record matches the filter. To search older ones, enter a time.';
  return [none, ' ', heldBack];
}

/** @param {Gap} gap */
function gapText({ partition, from, to }) {
  if (to < from) return `Partition ${partition} has lost its records from offset ${number(to)} on. `;
  return `Kafka has deleted the records of partition ${partition} before offset ${number(to)}. `;
}

/**
 * Says what the live view leaves out.
 * @param {{reading: Reading}} props
 */
function TailNotes({ reading: { topic, query, records, tail } }) {
  const { gaps, pause, recreatedAt } = tail;
  const notes = [
    recreatedAt && `The topic was deleted and created again. Since ${clock(recreatedAt)}, only the records of the new one are shown. `,
    ...(gaps ?? []).map(gapText),
    records?.length === MAX_LIVE_RECORDS && `Only the newest ${MAX_LIVE_RECORDS} records are shown. `,
    pause && html`<a href=${link('topics', topic, { ...query, after: pause.cursor })}>Show all records since the pause at ${clock(pause.at)}</a>`,
  ].filter(Boolean);
  return notes.length > 0 && html`<div class="card-head faint" role="status"><p>${notes}</p></div>`;
}

/** @param {{reading: Reading, heldBack?: string}} props */
function SearchPager({ reading: { topic, query, page }, heldBack }) {
  if (!page) return null;
  const isShort = page.has_more && page.records.length < PAGE_SIZE;
  const end = !page.has_more && page.records.length > 0 && (heldBack || `There are no more${inPartition(query)}.`);
  // The records since a pause have no start besides their cursor.
  const hasFirst = query.after && (query.from || query.until || query.partition || query.offset);
  return html`
    <div class="pager">
      <span>${page.gaps?.map(gapText)}${isShort && 'The search has not reached the end yet.'}${end}</span>
      ${hasFirst && html`<button onClick=${() => setQuery({})}>First</button>`}
      ${page.has_more && html`<a class="button" href=${link('topics', topic, { ...query, after: page.cursor })}>Next</a>`}
    </div>`;
}

/**
 * `heldBack` describes an open transaction that can hide records.
 * @param {{reading: Reading, heldBack?: string}} props
 */
export function TopicRecords({ reading, heldBack }) {
  const { query, records, isSearch } = reading;
  return html`
    <div class="toolbar">
      <${Search} query=${query} name="key_prefix" isExact label="Key begins with" />
      <${Search} query=${query} name="header" isExact label="Header" example="name=value" />
      <${Search} query=${query} name="value" isExact label="JSON field" example="/status=paid" />
      <label>Format
        <select name="format" value=${query.format ?? ''} onChange=${(/** @type {{target: HTMLSelectElement}} */ event) => setQuery({ format: event.target.value })}>
          <option value="">Text, or JSON by its schema</option>
          <option value="string">Text, without schemas</option>
          <option value="binary">Bytes, as base64</option>
        </select>
      </label>
    </div>
    <div class="toolbar">
      <${TimeField} query=${query} name="from" label="From" clears=${['offset']} />
      <${TimeField} query=${query} name="until" label="Until" />
      <${Search} query=${query} name="partition" inputmode="numeric" label="Partition" />
      <${Search} query=${query} name="offset" inputmode="numeric" label="From offset" clears=${['from']} />
    </div>
    <${Card}>
      ${!isSearch && html`<${TailNotes} reading=${reading} />`}
      <${Records} records=${records ?? []} empty=${emptyText(reading, heldBack)} />
      <${SearchPager} reading=${reading} heldBack=${heldBack} />
    <//>`;
}
