// The workers and the dead letters of a queue.

import { useData } from './data.js';
import { Action, ago, Card, number, Table, text } from './parts.js';
import { html } from './preact.js';
import { fromOffset, Records, useRecords } from './topics.js';

export function Workers({ name }) {
  const { data, error } = useData(`api/queues/${name}/workers`);
  const silent = data?.silent_nodes ?? [];
  const note = silent.length ? `${silent.join(', ')} did not respond` : 'Seen in the last 15 minutes';
  const messages = (heading, field, classes = 'n wide') => [heading, it => number(it.messages[field]), classes];
  return html`
    <${Card} title="Workers" aside=${html`<span class="faint">${note}</span>`}>
      <${Table} rows=${data?.workers ?? []} empty=${error?.message ?? (data ? 'No worker was seen.' : 'Asking the nodes…')} columns=${[
        ['Client', it => [it.principal && `${it.principal} `, html`<span class="faint">${text(it.address)}</span>`], 'name'],
        messages('Received', 'received', 'n'),
        messages('Acknowledged', 'acknowledged'),
        messages('Released', 'released'),
        messages('Rejected', 'rejected'),
        ['Last request', it => (it.waiting ? `${number(it.waiting)} waiting` : ago(it.last_at)), 'n'],
      ]} />
    <//>`;
}

/** The newest dead letters that are not redriven or discarded. `counted` includes the records that others have written to `topic`. */
export function DeadLetters({ name, topic, counted }) {
  const list = useData(`api/queues/${name}/dead-letters`, 5000);
  const listed = list.data?.dead_letters ?? [];
  const isListed = record => listed.some(it => it.partition === record.partition && it.offset === record.offset);
  const parts = [...Map.groupBy(listed, it => it.partition)].map(([partition, newestFirst]) => ({
    path: fromOffset(topic, partition, newestFirst.at(-1).offset),
    last: newestFirst[0].offset,
    keep: isListed,
  }));
  const read = useRecords(parts, JSON.stringify(listed));
  const actions = ({ partition, offset }) => html`
    <${Action} label="Redrive" question="Redrive this dead letter?" path="api/queues/${name}/redrive" body=${() => ({ partition, offset })}>
      <p>The workers of ${name} get the message at ${partition} / ${offset} again.</p>
    <//>
    <${Action} danger label="Discard" question="Discard this dead letter?" path="api/queues/${name}/discard" body=${() => ({ partition, offset })}>
      <p>It can no longer be redriven. Its record stays at ${partition} / ${offset} of ${topic}.</p>
    <//>`;
  const note = it => it.headers?.['sluice-detail'] ?? it.headers?.['sluice-reason'];
  const records = (read.data ?? []).filter(isListed).sort((a, b) => b.timestamp - a.timestamp);
  const noneAtAll = counted ? `This queue has none of its own. The count includes records that others write to ${topic}.` : 'There are no dead letters.';
  const unlisted = list.data?.complete ? noneAtAll : `The newest records of ${topic} include none. There may be older ones.`;
  const none = listed.length ? 'You cannot read the records of the newest dead letters.' : unlisted;
  return html`<${Records} records=${records} actions=${actions} note=${note}
    empty=${(list.error ?? read.error)?.message ?? (list.data && read.isDone ? none : 'Reading…')} />`;
}
