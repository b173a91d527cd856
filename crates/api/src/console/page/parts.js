// The parts of which all views are made.

import { curl, link, setQuery } from './data.js';
import { exactDuration } from './durations.js';
import { html, useEffect, useRef, useState } from './preact.js';

export const PAGE_SIZE = 50;
const NONE = html`<span class="faint">–</span>`;

export const number = value => (value == null ? NONE : value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 1 : 0 }));
export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;
export const text = value => value ?? NONE;
export const words = code => code[0].toUpperCase() + code.slice(1).replaceAll('_', ' ');
export const clock = at => new Date(at).toLocaleTimeString('en-GB');
export const dateTime = at => new Date(at).toLocaleString('en-GB', { dateStyle: 'medium', timeStyle: 'medium' });

/** Shows a measured time, rounded down. A setting needs `exactDuration`. */
export function duration(ms) {
  if (ms == null) return NONE;
  const s = Math.max(0, Math.floor(ms / 1000));
  if (s < 120) return `${s} s`;
  if (s < 7200) return `${Math.floor(s / 60)} min`;
  const precision = s < 172800 ? 60 : 3600;
  return exactDuration((s - (s % precision)) * 1000);
}

export const ago = at => html`
  <time title=${dateTime(at)}>${Date.now() - at < 2000 ? 'just now' : `${duration(Date.now() - at)} ago`}</time>`;
export const due = at => html`
  <time title=${dateTime(at)}>${at > Date.now() ? `due in ${duration(at - Date.now())}` : `due for ${duration(Date.now() - at)}`}</time>`;
export const to = (view, name) => html`<a href=${link(view, name)}>${name}</a>`;
/** A link to the record in its topic. */
export const recordLink = ({ topic, partition, offset }, label) => html`<a href=${link('topics', topic, { partition, offset })}>${label}</a>`;
export const position = ({ topic, partition, offset }) => `${topic} / ${partition} / ${offset}`;
/** A link to the page of a message. Its timestamp tells it from one of an earlier topic with the same name. */
export const messageLink = (queue, { topic, partition, offset, timestamp }) =>
  html`<a href=${link('queues', queue, { message: `${topic}/${partition}/${offset}`, timestamp })}>${position({ topic, partition, offset })}</a>`;
/** A count that links to its messages, unless there are none. */
export const countLink = (queue, total, query) =>
  total ? html`<a href=${link('queues', queue, { tab: 'messages', ...query })}>${number(total)}</a>` : number(total);
export const badge = (tone, label) => html`<span class="badge ${tone}">${label}</span>`;
export const topicLinks = topics => [
  topics.slice(0, 3).map((topic, index) => [index > 0 && ', ', to('topics', topic)]),
  topics.length > 3 && ` and ${topics.length - 3} more`,
];

const ICONS = {
  overview: 'M3 12h4l3-8 4 16 3-8h4',
  sessions: 'M4 8h15m-4-4 4 4-4 4M20 16H5m4-4-4 4 4 4',
  groups: 'M9 11a3.5 3.5 0 1 0 0-7 3.5 3.5 0 0 0 0 7m-6 9a6 6 0 0 1 12 0m1-16a3.5 3.5 0 0 1 0 7m5 9a6 6 0 0 0-3-5',
  queues: 'M3 13h5l2 3h4l2-3h5M3 13l3-8h12l3 8v6H3z',
  topics: 'm12 3 9 5-9 5-9-5zM3 12.5l9 5 9-5M3 17l9 5 9-5',
  streams: 'M3 7c3-3 6 3 9 0s6 3 9 0M3 12c3-3 6 3 9 0s6 3 9 0M3 17c3-3 6 3 9 0s6 3 9 0',
  events: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18m0-14v5l3 2',
  runbook: 'M5 19V5a2 2 0 0 1 2-2h12v14H7a2 2 0 0 0 0 4h12M9 8h6',
  terminal: 'm5 7 5 5-5 5m8 0h6',
  theme: 'M20 14A8 8 0 0 1 10 4a8 8 0 1 0 10 10',
  good: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18m-4-9 3 3 5-6',
  warn: 'M12 4 2.5 20h19zm0 6v4m0 3v.1',
  bad: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18m0-13v5m0 3v.1',
  plain: 'M12 21a9 9 0 1 0 0-18 9 9 0 0 0 0 18m0-10v5m0-8v.1',
};
export const icon = name => html`<svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d=${ICONS[name]} /></svg>`;

export function Copy({ value, label = 'Copy as curl' }) {
  const [state, setState] = useState(null);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(value);
      setState('Copied');
      setTimeout(() => setState(null), 1500);
    } catch {
      // Over plain HTTP, a page has no clipboard.
      prompt('Copy this command:', value);
    }
  };
  return html`<button type="button" class="copy" title=${value} onClick=${copy}>${icon('terminal')}${state ?? label}</button>`;
}

/** A view. `sources` are results of `useData`: it waits for the first one, and says when any is stale. `within` names an object of `parent`. */
export function Page({ title, parent, within, sources, actions, children }) {
  useEffect(() => {
    document.title = `${title} · Sluice`;
  }, [title]);
  const [main] = sources;
  // While the data for another filter are missing, the filter must stay, with its focus. The rest is hidden.
  const hasShown = useRef(false);
  const isLoaded = !main || Boolean(main.data);
  hasShown.current ||= isLoaded;
  const stale = sources.find(source => source.isStale);
  const refused = sources.find(source => source.error && !source.isStale);
  const since = stale?.at ? `This data is stale. It was last updated at ${clock(stale.at)}.` : 'There is no data yet.';
  return html`
    <header>
      <h1>${parent && html`<a href=${link(parent)}>${words(parent)}</a><span class="faint">/</span>`}${within && html`${to(parent, within)}<span class="faint">/</span>`}<span>${title}</span></h1>
      ${main?.data && refused !== main && (stale ? badge('warn', 'Stale') : main.isPaused ? badge('plain', 'Paused') : badge('plain', 'Live view'))}
      <div class="actions">${actions}${main?.path && html`<${Copy} value=${curl(main.path)} />`}</div>
    </header>
    ${
      stale &&
      html`<${Notice} tone="warn" title=${since}>
        ${stale.error?.message ?? 'The node is slow to respond.'} Retrying automatically. You can also open the console on any other node.
      <//>`
    }
    ${refused && html`<${Notice} tone="plain" title=${refused.error.message} />`}
    ${hasShown.current && html`<div class="view ${isLoaded ? (stale ? 'stale' : '') : 'loading'}">${children}</div>`}`;
}

export const Notice = ({ tone, title, runbook, action, children }) => html`
  <section class="notice ${tone}" role="status">
    ${icon(tone)}
    <div><h2>${title}</h2><div class="more">${children}</div></div>
    ${runbook && html`<a class="button" href=${link('runbook', runbook)}>Open the runbook</a>`}
    ${action}
  </section>`;

export const Card = ({ title, aside, children }) => html`
  <section class="card">
    ${title && html`<div class="card-head"><h2>${title}</h2>${aside}</div>`}
    ${children}
  </section>`;

/** Shows pairs of a name and a value. With `large`, as figures. */
export const Facts = ({ facts, large }) => html`
  <dl class="card ${large ? 'figures' : 'facts'}">
    ${Object.entries(facts).map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;

/**
 * Each column is `[heading, cell of a row, classes, order]`. The class `n` is for numbers, and `wide` hides
 * a column on a phone. With an order, the heading sorts by it. `source` is the result of `useData` that has the rows,
 * unless the page reports on it: the table then says when they are missing or stale.
 */
export function Table({ columns, rows, rowKey, empty, sort, source }) {
  if (source && !source.data) return html`<p class="empty">${source.error?.message ?? 'Loading…'}</p>`;
  const warning =
    source?.isStale &&
    html`<p class="pager error" role="status">This is the state of ${clock(source.at)}. ${source.error?.message ?? 'The node is slow to respond.'}</p>`;
  if (!rows.length) return html`${warning}<p class="empty">${empty}</p>`;
  const heading = ([name, , classes, order]) => html`
    <th class=${classes} aria-sort=${order && order === sort ? (order === 'id' ? 'ascending' : 'descending') : null}>
      ${order ? html`<button onClick=${() => setQuery({ sort: order })}>${name}</button>` : name}
    </th>`;
  return html`
    ${warning}
    <div class="scroll ${warning ? 'stale' : ''}"><table>
      <thead><tr>${columns.map(heading)}</tr></thead>
      <tbody>${rows.map(
        row => html`
          <tr key=${rowKey?.(row)}>${columns.map(([name, cell, classes]) => html`<td class=${classes} data-heading=${name}>${cell(row)}</td>`)}</tr>`,
      )}
      </tbody>
    </table></div>`;
}

export const pageOf = (rows, { page = 1 }) => rows.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE);

export function Pager({ total, query }) {
  const page = Number(query.page ?? 1);
  const range = `${number((page - 1) * PAGE_SIZE + 1)} to ${number(Math.min(total, page * PAGE_SIZE))}`;
  return (
    (total > PAGE_SIZE || page > 1) &&
    html`
      <div class="pager">
        <span>${range} of ${number(total)}</span>
        <button disabled=${page <= 1} onClick=${() => setQuery({ page: page - 1 })}>Previous</button>
        <button disabled=${page * PAGE_SIZE >= total} onClick=${() => setQuery({ page: page + 1 })}>Next</button>
      </div>`
  );
}

/** Removes the separators from a number as `number` prints it, so that it can be pasted. Leaves any other text for the node to refuse. */
export const plainNumber = text => (/^\d{1,3}(,\d{3})+$/.test(text.trim()) ? text.replaceAll(',', '') : text).trim();

/** The value of an input. One for whole numbers has `inputmode="numeric"`, because the type `number` refuses separators. */
export const fieldValue = input => (input.inputMode === 'numeric' ? plainNumber(input.value) : input.value);

const without = names => Object.fromEntries(names.map(name => [name, null]));

/** A field for the parameter `name` of the URL. Using it removes the parameters in `clears`. With `isExact`, outer spaces count. */
export function Search({ query, name = 'search', label, example, clears = [], inputmode, isExact }) {
  const [field, timer] = [useRef(), useRef()];
  useEffect(() => {
    if (document.activeElement !== field.current) field.current.value = query[name] ?? '';
  }, [query[name]]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const input = () => {
    clearTimeout(timer.current);
    const typed = fieldValue(field.current);
    timer.current = setTimeout(() => setQuery({ ...without(clears), [name]: isExact ? typed : typed.trim() }), 200);
  };
  return html`<label>${label}<input type="search" name=${name} ref=${field} inputmode=${inputmode} placeholder=${example} onInput=${input} /></label>`;
}

/** The value of a `datetime-local` field. */
export const localTime = ms => new Date(ms - new Date(ms).getTimezoneOffset() * 60000).toJSON()?.slice(0, 19);

/** A field for the parameter `name` of the URL, which is a time in milliseconds. */
export const TimeField = ({ query, name, label, clears = [] }) => html`
  <label>${label}
    <input type="datetime-local" name=${name} step="1" value=${query[name] ? localTime(Number(query[name])) : ''}
      onChange=${event => setQuery({ ...without(clears), [name]: new Date(event.target.value).getTime() || null })} />
  </label>`;

/** Keeps the `values` of a form. `field` and `checkbox` return the attributes for the input with a name. */
export function useFields(initial) {
  const [values, setValues] = useState(initial);
  const set = (name, value) => setValues(old => ({ ...old, [name]: value }));
  return {
    values,
    field: name => ({ name, value: values[name] ?? '', onInput: event => set(name, fieldValue(event.target)) }),
    checkbox: name => ({ name, type: 'checkbox', checked: Boolean(values[name]), onInput: event => set(name, event.target.checked) }),
  };
}

/** A button that sets the parameter `name` of the URL, or removes it if it is set. */
export const Chip = ({ query, name, value, clears = [], children }) => html`
  <button class="chip" aria-pressed=${String(query[name] === value)}
    onClick=${() => setQuery({ ...without(clears), [name]: query[name] === value ? null : value })}>${children}</button>`;

/** Draws a value of samples with the time `at`, with a gap where it is `null`. Under the pointer, it shows an earlier one. */
export function Chart({ title, unit, samples, value, tone }) {
  const [pointed, setPointed] = useState(null);
  const [first, last] = [samples[0]?.at, samples.at(-1)?.at];
  const known = samples.map(value).filter(it => it != null);
  const top = Math.max(1, ...known) * 1.1;
  const x = sample => ((100 * (sample.at - first)) / (last - first || 1)).toFixed(2);
  const runs = [[]];
  for (const sample of samples) value(sample) == null ? runs.push([]) : runs.at(-1).push(sample);
  const curve = run => {
    const line = run.map(it => `${x(it)},${(39.5 - (39 * value(it)) / top).toFixed(2)}`).join(' ');
    return run.length > 1 && html`<polygon points="${x(run[0])},40 ${line} ${x(run.at(-1))},40" /><polyline points=${line} />`;
  };
  const point = event => {
    const box = event.currentTarget.getBoundingClientRect();
    const at = first + ((event.clientX - box.left) / box.width) * (last - first);
    setPointed(samples.toSorted((a, b) => Math.abs(a.at - at) - Math.abs(b.at - at))[0]);
  };
  const shown = pointed ?? samples.at(-1);
  return html`
    <figure class="card chart ${tone ?? ''}">
      <figcaption>${title}</figcaption>
      <p>${shown && value(shown) == null ? html`<strong>Unknown</strong>` : html`<strong>${number(shown && value(shown))}</strong> ${unit}`}</p>
      <svg viewBox="0 0 100 40" preserveAspectRatio="none" role="img" aria-label="${title} in the last minutes"
        onPointerMove=${point} onPointerLeave=${() => setPointed(null)}>
        ${runs.map(curve)}
        ${pointed && html`<line x1=${x(pointed)} x2=${x(pointed)} y1="0" y2="40" />`}
      </svg>
      <div class="axis">
        <span>${pointed ? clock(pointed.at) : first && `Last ${duration(last - first)}`}</span>
        <span>max ${number(known.length ? Math.max(...known) : null)}</span>
      </div>
    </figure>`;
}

const EVENT_TONES = {
  created: 'good',
  node_alive: 'good',
  moved: 'info',
  reopened: 'info',
  node_draining: 'info',
  taken_over: 'warn',
  expired: 'warn',
  uncommitted: 'warn',
  fenced: 'bad',
  failed: 'bad',
  node_excluded: 'bad',
  node_dead: 'bad',
  queue_created: 'good',
  queue_resumed: 'good',
  queue_moved: 'info',
  replay_started: 'info',
  dead_letters_redriven: 'info',
  foreign_consumer: 'bad',
  message_run: 'info',
  message_taken_back: 'info',
  messages_retried: 'info',
  message_rejected: 'warn',
  messages_cancelled: 'warn',
  queue_paused: 'warn',
  queue_purged: 'warn',
  queue_deleted: 'warn',
  group_deleted: 'warn',
};

function eventSubject({ consumer_id, group_id, queue, node }) {
  if (consumer_id) return to('sessions', consumer_id);
  if (queue) return to('queues', queue);
  return group_id ?? node;
}

/** Shows events, the newest first. With `named`, each names its session, queue or node. */
export const Timeline = ({ events, named, empty }) =>
  events.length
    ? html`
        <ol class="timeline">${events.map(
          event => html`
            <li key=${event.id} class=${EVENT_TONES[event.kind] ?? 'plain'}>
              <div>
                <strong>${words(event.kind)}</strong> ${named && eventSubject(event)}
                ${(event.consumer_id || event.kind === 'queue_moved') && html` <span class="faint">on ${event.node}</span>`}
                <p>${event.detail}</p>
              </div>
              ${ago(event.at)}
            </li>`,
        )}
        </ol>`
    : html`<p class="empty">${empty}</p>`;
