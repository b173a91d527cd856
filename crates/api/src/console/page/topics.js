// The list of topics, and the records of one.

import { link, parseRecords, send, setQuery, useData, useIsVisible, withQuery } from './data.js';
import { Action } from './dialog.js';
import { Card, clock, count, dateTime, due, duration, Facts, localTime, number, Page, Pager, pageOf, Search, Table, text, to } from './parts.js';
import { html, useEffect, useState } from './preact.js';
import { CreateTopic, TopicSettings } from './topic-settings.js';

const MAX_RECORDS = 100;
const RECORDS_PER_PAGE = 50;
/** The most characters of a key or value in a row, and when the row is opened. */
export const MAX_LINE = 300;
export const MAX_TEXT = 100000;
/** The shortest time between two reads of a stream, in milliseconds. The node holds back what is not read. */
const READ_INTERVAL = 100;

export function Topics({ query }) {
  const list = useData('topics', 30000);
  const topics = list.data?.filter(it => it.topic.includes(query.search ?? '')) ?? [];
  return html`<${Page} title="Topics" sources=${[list]} actions=${html`<${CreateTopic} />`}>
    <div class="toolbar"><${Search} query=${query} label="Search topic" /></div>
    <${Card}>
      <${Table} rows=${pageOf(topics, query)} rowKey=${it => it.topic} empty="There are no matching topics that you have access to." columns=${[
        ['Topic', it => to('topics', it.topic), 'name'],
        ['Partitions', it => number(it.partitions), 'n'],
        ['', it => html`<a href=${link('sessions', null, { topic: it.topic })}>Sessions</a>`, 'n'],
      ]} />
      <${Pager} total=${topics.length} query=${query} />
    <//>
  <//>`;
}

export const show = (value, max, indent) => {
  if (value === null) return null;
  const all = typeof value === 'string' ? value : JSON.stringify(value, null, indent);
  return all.length > max ? `${all.slice(0, max)}…` : all;
};

function Record({ record, note, startsOpen }) {
  const [isOpen, setOpen] = useState(startsOpen);
  const { topic, partition, offset, timestamp, key, value, headers, cursor, ...notes } = record;
  const deliverAt = String(headers?.['sluice-deliver-at']).replaceAll('"', '');
  const dueAt = Number(deliverAt) || Date.parse(deliverAt);
  const pairs = Object.entries({ ...headers, ...notes });
  return html`
    <details open=${isOpen} ontoggle=${event => setOpen(event.target.open)}>
      <summary>
        <time>${text(timestamp && clock(timestamp))}</time>
        <span class="faint wide">${partition} / ${offset}</span>
        <code>${text(show(key, MAX_LINE))}</code>
        <code>${note && html`<b>${note}</b> `}${dueAt > Date.now() && html`<b>${due(dueAt)}</b> `}${text(show(value, MAX_LINE))}</code>
      </summary>
      ${
        isOpen &&
        html`
          <div class="record">
            <pre>${text(show(value, MAX_TEXT, 2))}</pre>
            <dl>
              <dt>Key</dt><dd>${text(show(key, MAX_TEXT))}</dd>
              <dt>Partition / offset</dt><dd>${partition} / ${offset}</dd>
              <dt>Time</dt><dd>${text(timestamp && new Date(timestamp).toJSON())}</dd>
              ${dueAt > 0 && html`<dt>Due in queues</dt><dd>${dateTime(dueAt)}</dd>`}
              ${pairs.slice(0, 100).map(([name, it]) => html`<dt><code>${name}</code></dt><dd>${text(show(it, MAX_TEXT))}</dd>`)}
            </dl>
          </div>`
      }
    </details>`;
}

/** `note` and `actions` return a text and the buttons for a record. */
export const Records = ({ records, note, actions, isFirstOpen, empty }) =>
  records.length
    ? html`
        <div class="records">
          <div class="heading"><span>Time</span><span class="wide">Partition / offset</span><span>Key</span><span>Value</span></div>
          ${records.map(
            (it, index) => html`
              <div class="row" key="${it.partition}/${it.offset}">
                <${Record} record=${it} note=${note?.(it)} startsOpen=${isFirstOpen && index === 0} />
                ${actions && html`<div class="row-actions">${actions(it)}</div>`}
              </div>`,
          )}
        </div>`
    : html`<p class="empty">${empty}</p>`;

/** Calls `take` with the lines of each part of an NDJSON stream, until it ends or `take` returns true. */
async function readStream(path, signal, take) {
  const response = await send(path, { signal, accept: 'application/x-ndjson' });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  const read = () => reader.read().catch(() => Promise.reject(new Error('The connection to the node was lost.')));
  for (let rest = '', part = await read(); !part.done; part = await read()) {
    const lines = (rest + part.value).split('\n');
    rest = lines.pop();
    if (take(lines)) return reader.cancel();
    if (lines.length > 1) await new Promise(resolve => setTimeout(resolve, READ_INTERVAL));
  }
}

/** Follows a topic, like `useData`. `data` has the newest records first. It continues after its last record. */
function useTail(path, isPaused) {
  const [state, setState] = useState({});
  const isVisible = useIsVisible();
  useEffect(() => {
    if (isPaused || !isVisible) return;
    const abort = new AbortController();
    let after,
      records = [];
    const take = lines => {
      if (abort.signal.aborted) return;
      const events = lines.slice(-MAX_RECORDS).map(parseRecords);
      after = events.findLast(it => it.cursor)?.cursor ?? after;
      records = [...events.filter(it => !it.event).reverse(), ...records].slice(0, MAX_RECORDS);
      // Partitions arrive one after the other.
      setState({ data: records.toSorted((a, b) => b.timestamp - a.timestamp), at: Date.now() });
      const problem = events.find(it => it.event === 'problem');
      if (problem) throw Object.assign(new Error(problem.detail), { status: problem.status });
    };
    (async () => {
      while (!abort.signal.aborted) {
        await readStream(after ? `${path}&after=${after}` : path, abort.signal, take).catch(error => {
          const isRefusal = error.status >= 400 && error.status < 500;
          if (!abort.signal.aborted) setState(old => ({ ...old, error, isStale: !isRefusal }));
        });
        await new Promise(resolve => setTimeout(resolve, 2000));
      }
    })();
    return () => abort.abort();
  }, [path, isPaused, isVisible]);
  return { ...state, path, isPaused };
}

export const topicPath = topic => `api/topics/${encodeURIComponent(topic)}`;

/** Describes the open transaction of a partition of `GET /api/topics/{topic}`, if it has one. */
export function heldBack({ partition, end_offset, open_transaction: open } = {}) {
  const of = open?.producer ? ` of the producer ${open.producer}` : '';
  return open && `An open transaction${of} holds back ${count(open.held_records, 'record')} of partition ${partition}, from offset ${end_offset} on.`;
}

export const fromOffset = (topic, partition, offset) =>
  withQuery(`${topicPath(topic)}/stream`, { partitions: `${partition}`, offsets: `${partition}:${offset}`, until: 'end' });

/**
 * Reads streams that end, and reads them again if `version` changes. Each of `parts` is `{path, max, last, keep}`:
 * the most records, the last offset, and which records are wanted. Returns `{data, error, isDone}`.
 */
export function useRecords(parts, version) {
  const [state, setState] = useState({});
  const key = `${parts.map(it => it.path)} ${version}`;
  useEffect(() => {
    const [abort, data] = [new AbortController(), []];
    const report = more => abort.signal.aborted || setState({ key, data: [...data], ...more });
    const read = ({ path, max = Infinity, last = Infinity, keep = () => true }) =>
      readStream(path, abort.signal, lines => {
        for (const line of lines) {
          const event = parseRecords(line);
          if (event.event === 'problem') throw new Error(event.detail);
          if (!event.event && keep(event)) data.push(event);
          if (data.length >= max || event.offset >= last) return true;
        }
        // A filter can take long to fill a page.
        if (data.length && max < Infinity) report();
      });
    (async () => {
      for (const part of parts) await read(part);
    })().then(
      () => report({ isDone: true }),
      error => report({ error }),
    );
    return () => abort.abort();
  }, [key]);
  return state.key === key ? state : { data: state.data };
}

function newRecord({ key, value = '', headers = '' }) {
  const pairs = headers
    .split('\n')
    .filter(Boolean)
    .map(line => line.split(/:\s*(.*)/));
  const named = Object.fromEntries(pairs.map(([name, text = '']) => [name, text]));
  return { records: [{ key: key || null, value, headers: named }] };
}

function retention({ 'cleanup.policy': policy, 'retention.ms': ms, 'retention.bytes': bytes }) {
  const deletes = policy.includes('delete');
  const limits = [deletes && ms >= 0 && duration(Number(ms)), deletes && bytes >= 0 && `${count(Number(bytes), 'byte')} a partition`];
  return [...limits, policy.includes('compact') && 'compacted'].filter(Boolean).join(', ') || 'Unlimited';
}

/** The retention and the readers of a topic. */
function Summary({ name, topic }) {
  const groups = useData(withQuery('api/groups', { search: name, limit: 1000 }), 10000).data?.groups;
  const queues = useData('api/queues', 10000).data?.queues;
  const links = (all, view, field) => {
    const readers = all?.filter(it => it.topics.includes(name)).map((it, index) => [index > 0 && ', ', to(view, it[field])]);
    return text(readers && (readers.length ? readers : 'None'));
  };
  return html`<${Facts} facts=${{
    Partitions: number(topic?.partitions.length),
    Retention: text(topic?.configs && retention(topic.configs)),
    Groups: links(groups, 'groups', 'group_id'),
    Queues: links(queues, 'queues', 'queue'),
  }} />`;
}

const Partitions = ({ name, partitions, query }) => html`
  <div class="card preview">
    <${Table} rows=${pageOf(partitions, query)} rowKey=${it => it.partition} columns=${[
      ['Partition', it => html`<a href=${link('topics', name, { partition: String(it.partition) })}>${it.partition}</a>`, 'name'],
      ['First offset', it => number(it.first_offset), 'n'],
      ['End offset', it => number(it.end_offset), 'n'],
      ['Held back', it => number(it.open_transaction?.held_records), 'n'],
      ['By producer', it => text(it.open_transaction?.producer), 'wide cut'],
      ['Leader', it => text(it.leader), 'n wide'],
      ['In sync', it => `${it.in_sync_replicas.length} of ${it.replicas.length}`, 'n wide'],
    ]} />
    <${Pager} total=${partitions.length} query=${query} />
  </div>`;

const FORMATS = ['auto', 'string', 'binary', 'avro', 'protobuf', 'json_schema'];

export function Topic({ name, query }) {
  const [isPaused, setPaused] = useState(false);
  const { key_prefix, header, value, value_format, from, partition, offset, after } = query;
  const [filter, isBrowsing] = [{ key_prefix, header, value, value_format }, Boolean(from || partition || offset)];
  const path = topicPath(name);
  const topic = useData(path, 5000).data;
  const tail = useTail(withQuery(`${path}/stream`, { last: 50, ...filter }), isPaused || isBrowsing);
  const start = offset ? { partitions: partition ?? '0', offsets: `${partition ?? 0}:${offset}` } : { partitions: partition, from: from ?? 'earliest' };
  const pagePath = withQuery(`${path}/stream`, { ...start, after, until: 'end', ...filter });
  const page = useRecords(isBrowsing ? [{ path: pagePath, max: RECORDS_PER_PAGE }] : []);
  const source = isBrowsing ? { ...page, path: pagePath, isPaused: true } : tail;
  const held = heldBack(topic?.partitions.find(it => it.open_transaction && (!partition || partition === String(it.partition))));
  const none = isBrowsing ? page.isDone && (held || 'There are no records from here on.') : tail.data && (held || 'No records yet. New ones will appear here.');
  const setTime = event => setQuery({ from: new Date(event.target.value).getTime() || null, offset: null });
  const done = ({ offsets: [{ partition, offset }] }) => `Written to partition ${partition}, at offset ${offset}.`;
  const actions = html`
    ${
      isBrowsing
        ? html`<button onClick=${() => setQuery({ from: null, partition: null, offset: null })}>Show the newest</button>`
        : html`<button onClick=${() => setPaused(!isPaused)}>${isPaused ? 'Resume' : 'Pause'}</button>`
    }
    <${Action} label="Write a record" question="Write a record to ${name}?" body=${newRecord} done=${done}
      path="${path}/produce?key_format=string&value_format=string">
      <label>Key<input name="key" autofocus /></label>
      <label>Value<textarea name="value" rows="5" /></label>
      <label>Headers<textarea name="headers" rows="2" placeholder="name: value" /></label>
    <//>`;
  // The filter must stay on the page if it is what the node refuses.
  return html`<${Page} title=${name} parent="topics" sources=${[{ ...source, data: [] }]} actions=${actions}>
    <${Summary} name=${name} topic=${topic} />
    ${topic && html`<${Partitions} name=${name} partitions=${topic.partitions} query=${query} />`}
    ${topic && html`<${TopicSettings} topic=${topic} />`}
    <div class="toolbar">
      <${Search} query=${query} name="key_prefix" label="Key begins with" />
      <${Search} query=${query} name="header" label="Header, as name=value" />
      <${Search} query=${query} name="value" label="JSON field, as /status=paid" />
      <select aria-label="Value format" value=${value_format ?? ''} onChange=${event => setQuery({ value_format: event.target.value })}>
        <option value="">JSON or text</option>
        ${FORMATS.map(format => html`<option value=${format}>${format}</option>`)}
      </select>
    </div>
    <div class="toolbar">
      <input type="datetime-local" name="from" step="1" aria-label="From this local time" title="From this local time"
        value=${from && !offset ? localTime(Number(from)) : ''} onChange=${setTime} />
      <${Search} query=${query} name="partition" inputmode="numeric" label="Partition" />
      <${Search} query=${query} name="offset" inputmode="numeric" label="From offset" />
    </div>
    <${Card}>
      <${Records} records=${source.data ?? []} empty=${none || (source.error ? 'No records were read.' : 'Reading…')} />
      ${
        isBrowsing &&
        page.isDone &&
        page.data.length === RECORDS_PER_PAGE &&
        html`<div class="pager"><span /><a class="button" href=${link('topics', name, { ...query, after: page.data.at(-1).cursor })}>Next</a></div>`
      }
    <//>
  <//>`;
}
