// The open dead letters of a queue: counted by the kind of their error, and page by page.

import { get, setQuery, useData, withQuery } from './data.js';
import { Action } from './dialog.js';
import { keyOf, MessageActions } from './message.js';
import { ago, Card, count, messageLink, number, recordLink, Table, text } from './parts.js';
import { html, useEffect } from './preact.js';
import { useRecordsAt } from './reading.js';
import { storedPart } from './record.js';
import { Conditions, Filters, isEmpty, SEARCH_INTERVAL, SearchPager, selectorOf, sendPages, undecodable, useSearch } from './selector.js';

/** Adds up all pages. Returns `{reasons, other, total, lastAt}`, the most frequent reason first. */
async function countReasons(path, filter) {
  const byKind = new Map();
  let other = 0;
  let lastAt = 0;
  let after;
  do {
    const page = await get(withQuery(path, { ...filter, after, limit: 100 }));
    for (const it of page.reasons) {
      const known = byKind.get(it.kind) ?? { ...it, count: 0 };
      byKind.set(it.kind, {
        kind: it.kind,
        count: known.count + it.count,
        first_at: Math.min(known.first_at, it.first_at),
        last_at: Math.max(known.last_at, it.last_at),
      });
    }
    other += page.other;
    lastAt = Math.max(lastAt, page.last_at ?? 0);
    after = page.next;
  } while (after);
  const reasons = [...byKind.values()].sort((a, b) => b.count - a.count);
  return { reasons, other, lastAt, total: reasons.reduce((sum, it) => sum + it.count, other) };
}

/** Describes the response to a redrive or a discard of `expected` dead letters. Unless it is complete, that is an error. */
function outcome({ redriven, discarded, complete, lost, unwritten, undecodable_keys }, expected) {
  const taken = redriven ?? discarded;
  const result = `${count(taken, 'dead letter')} ${redriven == null ? 'discarded' : 'redriven'}.`;
  if (lost > 0) throw new Error(`${result} Kafka has deleted ${count(lost, 'open dead letter')}.`);
  if (unwritten > 0) throw new Error(`${result} ${count(unwritten, 'dead letter')} cannot be written yet.`);
  if (!complete) throw new Error(`${result} ${undecodable(undecodable_keys) || 'More may be left.'}`);
  return taken < expected ? `${result} The other ${number(expected - taken)} had already been redriven, discarded or deleted.` : result;
}

/** The buttons for the `total` dead letters that match a filter. Those after `lastAt` were not counted, and stay. */
function BulkActions({ name, filter, total, lastAt, suffix = '' }) {
  const body = () => ({ ...filter, all: true, dead_before: lastAt + 1 });
  const done = response => outcome(response, total);
  const letters = count(total, 'dead letter');
  const conditions = html`<${Conditions} selector=${filter} />`;
  return html`
    <${Action} run=${sendPages} done=${done} label="Redrive${suffix}" question="Redrive ${letters} of ${name}?" path="api/queues/${name}/redrive" body=${body}>
      ${conditions}
      <p>They will be delivered to this queue's workers again. Other readers of its topics are not affected.</p>
    <//>
    <${Action} run=${sendPages} done=${done} danger label="Discard${suffix}" question="Discard ${letters} of ${name}?" path="api/queues/${name}/discard" body=${body}>
      ${conditions}
      <p>They can no longer be redriven. Their records stay in the dead-letter topic.</p>
    <//>`;
}

function Reasons({ queue, filter, chosen }) {
  const name = queue.queue;
  const path = `api/queues/${name}/dead-letters/reasons`;
  const counts = useData(withQuery(path, filter), SEARCH_INTERVAL, () => countReasons(path, filter));
  const { reasons = [], other = 0, total = 0, lastAt } = counts.data ?? {};
  const isFiltered = !isEmpty(filter);
  const all = html`
    <div class="actions"><${BulkActions} name=${name} filter=${filter} total=${total} lastAt=${lastAt} suffix=${isFiltered ? ' these' : ' all'} /></div>`;
  const choose = ({ kind }) => html`
    <button class="link" aria-pressed=${String(kind === chosen)} onClick=${() => setQuery({ kind: kind === chosen ? null : kind })}>${kind}</button>`;
  const foreign = queue.dead_letters ? ` The count above includes records that others write to ${queue.dead_letter_topic}.` : '';
  const none = isFiltered ? 'No dead letter matches.' : `There are no dead letters.${foreign}`;
  return html`
    <${Card} title="By kind of error" aside=${total > 0 && all}>
      <div class="preview">
        <${Table} source=${counts} rows=${reasons} rowKey=${row => row.kind} empty=${none} columns=${[
          ['Error', choose, 'prose'],
          ['Dead letters', it => number(it.count), 'n'],
          ['First', it => ago(it.first_at), 'n wide'],
          ['Last', it => ago(it.last_at), 'n wide'],
          ['', it => html`<${BulkActions} name=${name} filter=${{ ...filter, kind: it.kind }} total=${it.count} lastAt=${it.last_at} />`, 'n'],
        ]} />
      </div>
      ${other > 0 && html`<div class="pager">${number(other)} more failed with other errors.</div>`}
    <//>`;
}

export function DeadLetters({ queue, query }) {
  const { queue: name, dead_letter_topic: topic } = queue;
  const { kind, after } = query;
  const filter = selectorOf(query);
  // When the figure of the queue changes, the counts by reason must follow.
  useEffect(() => () => document.dispatchEvent(new Event('changed')), [queue.dead_letters]);
  const search = useSearch(`api/queues/${name}/dead-letters`, { ...filter, kind, after }, 'dead_letters', SEARCH_INTERVAL);
  const letters = search.data?.entries ?? [];
  const records = useRecordsAt(topic, letters).data;
  const value = letter => {
    const record = records?.find(it => it.partition === letter.partition && it.offset === letter.offset);
    return recordLink({ ...letter, topic }, text(record && storedPart(record, 'value')));
  };
  const messageOf = ({ origin, timestamp, dead_at }) => ({ ...origin, timestamp, dead_at, actions: ['redrive', 'discard'] });
  const allReasons = kind && html`<button onClick=${() => setQuery({ kind: null })}>Show all errors</button>`;
  return html`
    <${Filters} queue=${queue} query=${query} />
    <${Reasons} queue=${queue} filter=${filter} chosen=${kind} />
    ${
      (letters.length > 0 || search.data?.next || search.data?.isIncomplete || search.error || kind || after) &&
      html`
        <${Card} title=${kind ?? 'Newest first'} aside=${allReasons}>
          <${Table} source=${search} rows=${letters} rowKey=${it => `${it.partition}/${it.offset}`}
            empty="No dead letter was found."
            columns=${[
              ['Message', letter => [messageLink(name, messageOf(letter)), html`<p class="faint">Failed ${ago(letter.dead_at)}</p>`]],
              ['Key', letter => keyOf(name, letter), 'cut'],
              ['Value', value, 'wide cut value'],
              ['Error', letter => letter.reason, 'wide prose'],
              ['', letter => html`<${MessageActions} name=${name} message=${messageOf(letter)} />`, 'n wide'],
            ]} />
          <${SearchPager} search=${search} query=${query} />
        <//>`
    }`;
}
