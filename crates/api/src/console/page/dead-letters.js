// The open dead letters of a queue: counted by reason, and page by page.

import { get, link, setQuery, useData, withQuery } from './data.js';
import { DeadLetterActions, positionLink, SEARCH_INTERVAL, SearchPager, useSearch } from './messages.js';
import { Action, ago, Card, count, number, Search, Table, TimeField, text } from './parts.js';
import { html, useEffect } from './preact.js';
import { fromOffset, MAX_LINE, show, useRecords } from './topics.js';

/** Adds up all pages. Returns `{reasons, other, total}`, the most frequent reason first. */
async function countReasons(path, filter) {
  const byReason = new Map();
  let other = 0;
  let after;
  do {
    const page = await get(withQuery(path, { ...filter, after, limit: 100 }));
    for (const it of page.reasons) {
      const known = byReason.get(it.reason) ?? { ...it, count: 0 };
      byReason.set(it.reason, {
        reason: it.reason,
        count: known.count + it.count,
        first_at: Math.min(known.first_at, it.first_at),
        last_at: Math.max(known.last_at, it.last_at),
      });
    }
    other += page.other;
    after = page.next;
  } while (after);
  const reasons = [...byReason.values()].sort((a, b) => b.count - a.count);
  return { reasons, other, total: reasons.reduce((sum, it) => sum + it.count, other) };
}

/** The buttons for the `total` dead letters that match a filter. Those after `lastAt` were not counted, and stay. */
function BulkActions({ name, filter, total, lastAt, suffix = '' }) {
  const body = () => ({ ...filter, from: filter.from ?? 'earliest', until: lastAt ? lastAt + 1 : filter.until });
  const letters = count(total, 'dead letter');
  const conditions = [filter.reason && `Reason: ${filter.reason}`, filter.key && `Key: ${filter.key}`].map(it => it && html`<p><strong>${it}</strong></p>`);
  return html`
    <${Action} isPaged label="Redrive${suffix}" question="Redrive ${letters} of ${name}?" path="api/queues/${name}/redrive" body=${body}>
      ${conditions}
      <p>The workers of this queue get them again. Other readers of its topics do not.</p>
    <//>
    <${Action} isPaged danger label="Discard${suffix}" question="Discard ${letters} of ${name}?" path="api/queues/${name}/discard" body=${body}>
      ${conditions}
      <p>They can no longer be redriven. Their records stay in the dead letter topic.</p>
    <//>`;
}

function Reasons({ queue, filter, chosen }) {
  const name = queue.queue;
  const path = `api/queues/${name}/dead-letters/reasons`;
  const { data, error } = useData(withQuery(path, filter), SEARCH_INTERVAL, () => countReasons(path, filter));
  const { reasons = [], other = 0, total = 0 } = data ?? {};
  const lastAt = other ? null : Math.max(...reasons.map(it => it.last_at));
  const isFiltered = Object.values(filter).some(Boolean);
  const all = html`
    <div class="actions"><${BulkActions} name=${name} filter=${filter} total=${total} lastAt=${lastAt} suffix=${isFiltered ? ' these' : ' all'} /></div>`;
  const choose = ({ reason }) => html`
    <button class="link" aria-pressed=${String(reason === chosen)} onClick=${() => setQuery({ reason: reason === chosen ? null : reason })}>${reason}</button>`;
  const foreign = queue.dead_letters ? ` The count above includes records that others write to ${queue.dead_letter_topic}.` : '';
  const none = isFiltered ? 'No dead letter matches.' : `There are no dead letters.${foreign}`;
  return html`
    <${Card} title="By reason" aside=${total > 0 && all}>
      <div class="preview">
        <${Table} rows=${reasons} rowKey=${it => it.reason} empty=${error?.message ?? (data ? none : 'Counting…')} columns=${[
          ['Reason', choose, 'prose'],
          ['Dead letters', it => number(it.count), 'n'],
          ['First', it => ago(it.first_at), 'n wide'],
          ['Last', it => ago(it.last_at), 'n wide'],
          ['', it => html`<${BulkActions} name=${name} filter=${{ ...filter, reason: it.reason }} total=${it.count} lastAt=${it.last_at} />`, 'n'],
        ]} />
      </div>
      ${other > 0 && html`<div class="pager">${number(other)} more have other reasons.</div>`}
    <//>`;
}

/** Returns a function that gives the record of a dead letter, once it is read. */
function useLetterRecords(topic, letters) {
  const isAt = one => other => one.partition === other.partition && one.offset === other.offset;
  const parts = [...Map.groupBy(letters, it => it.partition)].map(([partition, newestFirst]) => ({
    path: fromOffset(topic, partition, newestFirst.at(-1).offset),
    last: newestFirst[0].offset,
    keep: record => letters.some(isAt(record)),
  }));
  const { data = [] } = useRecords(parts, JSON.stringify(letters));
  return letter => data.find(isAt(letter));
}

export function DeadLetters({ queue, query }) {
  const { queue: name, dead_letter_topic: topic } = queue;
  const { reason, key, from, until, after } = query;
  const filter = { key, from, until };
  // When the figure of the queue changes, the counts by reason must follow.
  useEffect(() => () => document.dispatchEvent(new Event('changed')), [queue.dead_letters]);
  const search = useSearch(`api/queues/${name}/dead-letters`, { ...filter, reason, after }, 'dead_letters', SEARCH_INTERVAL);
  const letters = search.data?.entries ?? [];
  const recordOf = useLetterRecords(topic, letters);
  const value = letter => {
    const target = link('topics', topic, { partition: String(letter.partition), offset: String(letter.offset) });
    return html`<a href=${target}><code>${text(show(recordOf(letter)?.value ?? null, MAX_LINE))}</code></a>`;
  };
  const allReasons = reason && html`<button onClick=${() => setQuery({ reason: null })}>Show all reasons</button>`;
  return html`
    <div class="toolbar">
      <${Search} query=${query} name="key" label="Key" />
      <${TimeField} query=${query} name="from" label="From" />
      <${TimeField} query=${query} name="until" label="Until" />
    </div>
    <${Reasons} queue=${queue} filter=${filter} chosen=${reason} />
    ${
      (letters.length > 0 || search.data?.next || reason || after) &&
      html`
        <${Card} title=${reason ?? 'Newest first'} aside=${allReasons}>
          <${Table} rows=${letters} rowKey=${it => `${it.partition}/${it.offset}`}
            empty=${search.error?.message ?? (search.data ? 'No dead letter was found.' : 'Searching…')}
            columns=${[
              ['Dead since', it => ago(it.dead_at), 'wide'],
              ['Key', it => text(it.key), 'cut'],
              ['Value', value, 'wide cut value'],
              ['Reason', it => it.reason, 'wide prose'],
              ['Origin', it => text(it.origin && positionLink(it.origin)), 'wide'],
              ['', it => html`<${DeadLetterActions} name=${name} letter=${it} />`, 'n'],
            ]} />
          <${SearchPager} search=${search} query=${query} />
        <//>`
    }`;
}
