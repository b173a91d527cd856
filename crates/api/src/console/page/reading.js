// @ts-check
// Reads the records of a topic for the views: live, as a page, or at given offsets.

import { get, isRefusal, send, useData, useIsVisible, withQuery } from './data.js';
import { useLayoutEffect, useRef, useState } from './preact.js';

/** @import { Failure } from './data.js' */
/** @import { StoredRecord } from './record.js' */

/**
 * @typedef {{partition: number, offset: number}} Position
 * @typedef {{partition: number, from: number, to: number}} Gap
 * @typedef {{records: StoredRecord[], cursor: string, has_more: boolean, gaps?: Gap[]}} RecordPage
 * @typedef {{path: string | null, error?: Failure, isStale?: boolean}} Source
 */

/**
 * What a live view knows. Times are in milliseconds.
 * @typedef {object} Tail
 * @property {StoredRecord[]} records In the order of their arrival.
 * @property {Gap[]} gaps The last one of each partition.
 * @property {string} [cursor]
 * @property {number} [recreatedAt]
 * @property {{cursor: string, at: number}} [pause] Where the view was when it was last paused or hidden.
 */

/** The parameters with which `record.js` gets what it needs. */
export const AS_STORED = { as_text: true, headers_format: 'list' };

/** The most records that a live view keeps. */
export const MAX_LIVE_RECORDS = 100;
/** The most records in a request for given offsets. Those between them are dropped. */
const MAX_SPAN = 100;
/** The shortest time between two reads of a stream, in milliseconds. The node holds back what is not read. */
const READ_INTERVAL = 100;
const RECONNECT_DELAY = 2000;
/** How long a stream may be silent, in milliseconds. The node sends a space every 15 s. */
const MAX_SILENCE = 20000;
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
  const silence = new AbortController();
  const watch = () => setTimeout(() => silence.abort(), MAX_SILENCE);
  let timer = watch();
  try {
    const response = await send(path, { signal: AbortSignal.any([signal, silence.signal]), accept: 'application/x-ndjson' });
    const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
    const read = () => reader.read().catch(() => Promise.reject(new Error('The connection to the node was lost.')));
    for (let rest = '', part = await read(); !part.done; part = await read()) {
      clearTimeout(timer);
      timer = watch();
      const lines = (rest + part.value).split('\n');
      rest = lines.pop() ?? '';
      take(lines);
      if (lines.length > 1) await sleep(READ_INTERVAL);
    }
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Applies a line of a stream. Throws if it is an error.
 * @param {Tail} tail
 * @param {any} line
 */
function apply(tail, line) {
  if (line.event === 'problem') throw Object.assign(new Error(line.detail), { status: line.status });
  tail.cursor = line.cursor ?? tail.cursor;
  if (!line.event) {
    tail.records.push(line);
    if (tail.records.length > MAX_LIVE_RECORDS) tail.records.shift();
  } else if (line.event === 'gap') {
    // Kafka has deleted what is before the gap. If the log has lost its end instead, the offsets from `to` on are used again.
    const isKept = (/** @type {StoredRecord} */ it) => it.partition !== line.partition || (line.to < line.from && it.offset < line.to);
    tail.records = tail.records.filter(isKept);
    tail.gaps = [...tail.gaps.filter(it => it.partition !== line.partition), line];
  } else if (line.event === 'recreated') {
    Object.assign(tail, { records: [], gaps: [], pause: undefined, recreatedAt: Date.now() });
    document.dispatchEvent(new Event('changed'));
  }
}

/**
 * Follows a topic, like `useData`. `data` has the newest records first. After a lost connection, it continues at its cursor.
 * After a pause, it begins with the newest records again, because it could take long to read all that were written meanwhile.
 * @param {string} topic
 * @param {object} query
 * @param {boolean} isPaused
 * @returns {Source & Partial<Tail> & {data?: StoredRecord[]}}
 */
export function useTail(topic, query, isPaused) {
  const path = withQuery(`${topicPath(topic)}/stream`, { last: MAX_LIVE_RECORDS, ...query, ...AS_STORED });
  const [state, setState] = useState({});
  const lastPause = useRef();
  const isVisible = useIsVisible();
  useLayoutEffect(() => {
    if (isPaused || !isVisible) return;
    const abort = new AbortController();
    /** @type {Tail} */
    const tail = { records: [], gaps: [], pause: lastPause.current?.path === path ? lastPause.current : undefined };
    /** @param {string[]} lines */
    const take = lines => {
      if (abort.signal.aborted) return;
      for (const line of lines) apply(tail, JSON.parse(line));
      // Partitions arrive one after the other.
      const data = tail.records.toReversed().sort((a, b) => b.timestamp - a.timestamp);
      setState({ ...tail, path, data, at: Date.now() });
    };
    /** @param {Failure} error */
    const fail = error => {
      if (abort.signal.aborted) return;
      if (!isRefusal(error)) return setState((/** @type {Source} */ old) => ({ ...(old.path === path && old), path, error, isStale: true }));
      tail.records = [];
      // With the cursor of a deleted topic, the node tells when it is created again.
      if (error.status !== 404) tail.cursor = undefined;
      setState({ path, error });
    };
    const follow = async () => {
      while (!abort.signal.aborted) {
        await readStream(tail.cursor ? `${path}&after=${tail.cursor}` : path, abort.signal, take).catch(fail);
        await sleep(RECONNECT_DELAY);
      }
    };
    follow();
    return () => {
      abort.abort();
      if (tail.cursor) lastPause.current = { path, cursor: tail.cursor, at: Date.now() };
    };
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
