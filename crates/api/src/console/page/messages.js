// Finds the messages of a queue by key, state or position, and offers what can be done with each.

import { curl, get, link, setQuery, useData, withQuery } from './data.js';
import { Action, ago, badge, Card, Chip, Copy, count, dateTime, due, duration, number, PAGE_SIZE, Search, Table, text, words } from './parts.js';
import { html } from './preact.js';

/** The most requests for one page. The user then decides whether the search goes on. */
const MAX_REQUESTS = 10;
/** How often a search is repeated, in milliseconds. It may read many records from Kafka. */
export const SEARCH_INTERVAL = 15000;

const TONES = { waiting: 'plain', blocked: 'plain', delayed: 'info', in_flight: 'info', retrying: 'warn', dead: 'bad', finished: 'good' };

const place = ({ topic, partition, offset }) => `${topic} / ${partition} / ${offset}`;

/** A link to the record in its topic. */
export const positionLink = it => html`<a href=${link('topics', it.topic, { partition: String(it.partition), offset: String(it.offset) })}>${place(it)}</a>`;

/** A link to the message in its queue. */
export const messageLink = (queue, it) =>
  html`<a href=${link('queues', queue, { tab: 'messages', position: `${it.topic}/${it.partition}/${it.offset}` })}>${place(it)}</a>`;

/** Like `useData`, but joins short pages. `data` is `{entries, next, records, backTo}`, with the entries of `field`. */
export function useSearch(path, query, field, interval) {
  return useData(path && withQuery(path, query), interval, async () => {
    const found = { entries: [], next: query.after, records: 0, backTo: null };
    for (let request = 0; request < MAX_REQUESTS; request++) {
      const page = await get(withQuery(path, { ...query, after: found.next, limit: PAGE_SIZE - found.entries.length }));
      found.entries.push(...page[field]);
      found.next = page.next;
      found.records += page.searched.records;
      found.backTo = page.searched.back_to ?? found.backTo;
      if (!found.next || found.entries.length >= PAGE_SIZE) break;
    }
    return found;
  });
}

/** Says how far a search has come, and continues it. */
export function SearchPager({ search: { data, path }, query }) {
  if (!data) return null;
  const searched = data.backTo != null && `Searched ${count(data.records, 'record')}, back to ${dateTime(data.backTo)}.`;
  return html`
    <div class="pager">
      <span>${searched} ${data.next ? 'There may be more.' : 'There are no more.'}</span>
      <${Copy} value=${curl(path)} />
      ${query.after && html`<button onClick=${() => setQuery({})}>First</button>`}
      ${data.next && html`<button onClick=${() => setQuery({ after: data.next })}>Next</button>`}
    </div>`;
}

/** The buttons for the dead letter at this position in the queue's dead letter topic. */
export function DeadLetterActions({ name, letter: { partition, offset } }) {
  const body = () => ({ partition, offset });
  return html`
    <${Action} label="Redrive" question="Redrive this dead letter?" path="api/queues/${name}/redrive" body=${body}>
      <p>The workers of ${name} get the message again.</p>
    <//>
    <${Action} danger label="Discard" question="Discard this dead letter?" path="api/queues/${name}/discard" body=${body}>
      <p>It can no longer be redriven. Its record stays in the dead letter topic.</p>
    <//>`;
}

const ACTIONS = {
  run: { label: 'Run now', path: 'messages/run', effect: 'It is due at once.' },
  take_back: {
    label: 'Take back',
    path: 'messages/take-back',
    effect: 'It is delivered again at once. Its worker can no longer finish it, but may still be running.',
  },
  reject: { label: 'Reject', path: 'messages/reject', effect: 'It becomes a dead letter, which can be redriven.', danger: true },
  cancel: { label: 'Cancel message', path: 'cancel', effect: 'It is never delivered, and does not become a dead letter.', danger: true },
};

/** Throws if the message has changed its state, so that the action no longer fits. */
function checkApplied({ applied, state, result }) {
  if (applied || result === 'cancelled') return;
  throw new Error(`Nothing was changed, because the message is ${(state ?? result).replace('_', ' ')} now.`);
}

function MessageActions({ name, message }) {
  if (message.actions.includes('redrive')) return html`<${DeadLetterActions} name=${name} letter=${message.dead_letter} />`;
  const { topic, partition, offset } = message.dead_letter ?? message;
  const body = ({ reason }) => ({ topic, partition, offset, reason: reason || undefined });
  return message.actions.map(action => {
    const { label, path, effect, danger } = ACTIONS[action];
    return html`
      <${Action} key=${action} label=${label} danger=${danger} question="${label}: ${place(message)}?" path="api/queues/${name}/${path}"
        body=${body} done=${checkApplied}>
        <p>${effect}</p>
        ${action === 'reject' && html`<label>Reason<input name="reason" maxlength="500" autofocus /></label>`}
      <//>`;
  });
}

function state({ state, in_flight_ms, due_at, replay }) {
  const time = in_flight_ms != null ? `for ${duration(in_flight_ms)}` : due_at != null && due(due_at);
  return html`${badge(TONES[state], words(state))} <span class="faint">${time}${replay && ' replayed'}</span>`;
}

function cancelled({ cancelled, complete }) {
  const rest = complete ? '' : ' The queue has not read all records yet, so try again later.';
  return `${count(cancelled, 'delayed message')} cancelled.${rest}`;
}

/** Returns the query of the request; `null` if the URL selects nothing, or has a position that is incomplete. */
function selection({ key, state, position, after }) {
  if (!position) return key || state ? { key, state, after } : null;
  const [topic, partition, offset] = position.split(/\s*\/\s*/);
  return offset ? { topic, partition, offset, after } : null;
}

export function Messages({ queue, query }) {
  const name = queue.queue;
  const selected = selection(query);
  const readsKafka = query.key || query.position || query.state === 'dead';
  const search = useSearch(selected && `api/queues/${name}/messages`, selected, 'messages', readsKafka ? SEARCH_INTERVAL : 3000);
  const hint = query.position ? 'A position has the form orders/0/17.' : 'Enter a key or a position, or choose a state.';
  const states = Object.keys(TONES).filter(it => it !== 'finished' || query.key);
  return html`
    <div class="toolbar">
      <${Search} query=${query} name="key" label="Key" clears=${['position']} />
      <${Search} query=${query} name="position" label="Position, as orders/0/17" clears=${['key', 'state']} />
      ${
        query.key &&
        html`
          <${Action} danger label="Cancel delayed messages" question="Cancel the delayed messages of ${query.key}?"
            path="api/queues/${name}/cancel" body=${() => ({ key: query.key })} done=${cancelled}>
            <p>They are never delivered. The other messages of this key stay.</p>
          <//>`
      }
    </div>
    <div class="toolbar">
      ${states.map(it => html`<${Chip} query=${query} name="state" value=${it} clears=${['position']}>${words(it)}<//>`)}
    </div>
    <${Card}>
      <${Table} rows=${search.data?.entries ?? []} rowKey=${it => `${place(it)} ${it.dead_letter?.offset} ${it.replay}`}
        empty=${selected ? (search.error?.message ?? (search.data ? 'No message was found.' : 'Searching…')) : hint}
        columns=${[
          ['Message', it => [positionLink(it), it.timestamp != null && html`<p class="faint">Written ${ago(it.timestamp)}</p>`]],
          ['Key', it => text(it.key), 'wide cut'],
          ['State', state],
          ['Deliveries', it => number(it.delivery_count), 'n wide'],
          ['Worker', it => text(it.worker), 'wide cut'],
          ['Last reason', it => text(it.reason), 'wide prose'],
          ['', it => html`<${MessageActions} name=${name} message=${it} />`, 'n'],
        ]} />
      <${SearchPager} search=${search} query=${query} />
    <//>`;
}
