// @ts-check
// Reads the records of a topic for the views: live, as a page, or at given offsets.

import { get, send, useData, useIsVisible, withQuery } from './data.js';
import { useEffect, useState } from './preact.js';

/** @import { Failure } from './data.js' */
/** @import { StoredRecord } from './record.js' */

/**
 * @typedef {{partition: number, offset: number}} Position
 * @typedef {{records: StoredRecord[], cursor: string, has_more: boolean, gaps?: {partition: number, from: number, to: number}[]}} RecordPage
 * @typedef {{path: string | null, error?: Failure, isStale?: boolean}} Source
 */

/** The parameters with which `record.js` gets what it needs. */
export const AS_STORED = { as_text: true, headers_format: 'list' };

/** The most records that a live view keeps. */
const MAX_LIVE_RECORDS = 100;
/** The most records in a request for given offsets. Those between them are dropped. */
const MAX_SPAN = 100;
/** The shortest time between two reads of a stream, in milliseconds. The node holds back what is not read. */
const READ_INTERVAL = 100;
const RECONNECT_DELAY = 2000;
/** How often stored records are read again, in milliseconds. Only retention and compaction change them. */
const REREAD_INTERVAL = 60000;

/** @param {string} topic */
export const topicPath = topic => `api/topics/${encodeURIComponent(topic)}`;

/** @type {(topic: string, query: object) => string} */
const pagePath = (topic, query) => withQuery(`${topicPath(topic)}/records`, { ...query, ...AS_STORED });

/** @param {number} milliseconds */
const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds));

/**
 * Calls `take` with the lines of each part of an NDJSON stream, until it ends.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {(lines: string[]) => void} take
 */
async function readStream(path, signal, take) {
  const response = await send(path, { signal, accept: 'application/x-ndjson' });
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  const read = () => reader.read().catch(() => Promise.reject(new Error('The connection to the node was lost.')));
  for (let rest = '', part = await read(); !part.done; part = await read()) {
    const lines = (rest + part.value).split('\n');
    rest = lines.pop() ?? '';
    take(lines);
    if (lines.length > 1) await sleep(READ_INTERVAL);
  }
}

/**
 * Follows a topic, like `useData`. `data` has the newest records first. It continues after its last record.
 * @param {string} topic
 * @param {object} query
 * @param {boolean} isPaused
 * @returns {Source & {data?: StoredRecord[]}}
 */
export function useTail(topic, query, isPaused) {
  const path = withQuery(`${topicPath(topic)}/stream`, { ...query, ...AS_STORED });
  const [state, setState] = useState({});
  const isVisible = useIsVisible();
  useEffect(() => {
    if (isPaused || !isVisible) return;
    const abort = new AbortController();
    let after = '';
    /** @type {StoredRecord[]} */
    let records = [];
    /** @param {string[]} lines */
    const take = lines => {
      if (abort.signal.aborted) return;
      const events = lines.slice(-MAX_LIVE_RECORDS).map(line => JSON.parse(line));
      after = events.findLast(it => it.cursor)?.cursor ?? after;
      records = [...events.filter(it => !it.event).reverse(), ...records].slice(0, MAX_LIVE_RECORDS);
      // Partitions arrive one after the other.
      setState({ path, data: records.toSorted((a, b) => b.timestamp - a.timestamp), at: Date.now() });
      const problem = events.find(it => it.event === 'problem');
      if (problem) throw Object.assign(new Error(problem.detail), { status: problem.status });
    };
    /** @param {Failure} error */
    const fail = error => {
      const isRefusal = error.status !== undefined && error.status >= 400 && error.status < 500;
      if (abort.signal.aborted) return;
      setState((/** @type {Source} */ old) => ({ ...(old.path === path && old), path, error, isStale: !isRefusal }));
    };
    const follow = async () => {
      while (!abort.signal.aborted) {
        await readStream(after ? `${path}&after=${after}` : path, abort.signal, take).catch(fail);
        await sleep(RECONNECT_DELAY);
      }
    };
    follow();
    return () => abort.abort();
  }, [path, isPaused, isVisible]);
  return state.path === path ? state : { path };
}

/**
 * Reads one page of records, like `useData`. Without `query`, it reads nothing.
 * @param {string} topic
 * @param {object | null} query
 * @returns {Source & {data?: RecordPage}}
 */
export const usePage = (topic, query, interval = REREAD_INTERVAL) => useData(query && pagePath(topic, query), interval, get);

/**
 * @param {string} topic
 * @param {Position[]} positions
 */
async function readPositions(topic, positions) {
  /** @type {StoredRecord[]} */
  const found = [];
  for (const [partition, ofPartition] of Map.groupBy(positions, it => it.partition)) {
    let offsets = ofPartition.map(it => it.offset).sort((a, b) => a - b);
    while (offsets.length) {
      const [offset] = offsets;
      const last = Math.max(...offsets.filter(it => it < offset + MAX_SPAN));
      /** @type {RecordPage} */
      const { records } = await get(pagePath(topic, { partition, offset, max_records: last - offset + 1 }));
      found.push(...records.filter(it => offsets.includes(it.offset)));
      offsets = offsets.filter(it => it > (records.at(-1)?.offset ?? last));
    }
  }
  return found;
}

/**
 * Reads the records at these positions, like `useData`. Those that Kafka has deleted are missing.
 * @param {string} topic
 * @param {Position[]} positions
 * @returns {Source & {data?: StoredRecord[]}}
 */
export function useRecordsAt(topic, positions) {
  const key = [topic, ...positions.map(it => `${it.partition}/${it.offset}`)].join();
  return useData(key, REREAD_INTERVAL, () => readPositions(topic, positions));
}
