// The list of topics, and the page of one.

import { link, useData } from './data.js';
import { exactDuration } from './durations.js';
import { Card, count, Facts, Notice, number, Page, Pager, pageOf, Search, Table, text, to } from './parts.js';
import { html } from './preact.js';
import { topicPath } from './reading.js';
import { TopicGroups, TopicQueues } from './topic-readers.js';
import { RecordActions, TopicRecords, useTopicRecords } from './topic-records.js';
import { CreateTopic, TopicSettings } from './topic-settings.js';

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

/** Describes the open transaction of a partition of `GET /api/topics/{topic}`, if it has one. */
export function heldBack({ partition, end_offset, open_transaction: open } = {}) {
  const of = open?.producer ? ` of the producer ${open.producer}` : '';
  return open && `An open transaction${of} holds back ${count(open.held_records, 'record')} of partition ${partition}, from offset ${end_offset} on.`;
}

function retention({ 'cleanup.policy': policy, 'retention.ms': ms, 'retention.bytes': bytes }) {
  const deletes = policy.includes('delete');
  const limits = [
    deletes && ms >= 0 && Number.isSafeInteger(Number(ms)) && exactDuration(Number(ms)),
    deletes && bytes >= 0 && `${count(Number(bytes), 'byte')} a partition`,
  ];
  return [...limits, policy.includes('compact') && 'compacted'].filter(Boolean).join(', ') || 'Unlimited';
}

/** The retention and the readers of a topic. */
const Summary = ({ name, topic }) => html`
  <${Facts} facts=${{
    Partitions: number(topic?.partitions.length),
    Retention: text(topic?.configs && retention(topic.configs)),
    Groups: html`<${TopicGroups} topic=${name} />`,
    Queues: html`<${TopicQueues} topic=${name} />`,
  }} />`;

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

/** A stream is silent both when nobody writes and when Kafka is away. The description tells which, because it comes from Kafka. */
function useDescription(name) {
  const description = useData(topicPath(name), 5000);
  const isSilent = description.isStale && !description.error?.isProblem;
  return isSilent ? { ...description, error: new Error('Kafka or the node is not responding, so new records may be missing.') } : description;
}

export function Topic({ name, query }) {
  const description = useDescription(name);
  const topic = description.data;
  const reading = useTopicRecords(name, query, topic?.partitions);
  const selected = topic?.partitions.filter(it => !query.partition || query.partition === String(it.partition)) ?? [];
  const held = selected.find(it => it.open_transaction);
  const offline = selected.filter(it => it.end_offset == null);
  return html`<${Page} title=${name} parent="topics" sources=${[reading.source, description]} actions=${html`<${RecordActions} reading=${reading} />`}>
    ${offline.length > 0 && html`<${Notice} tone="warn" title="${count(offline.length, 'partition has', 'partitions have')} no leader.">Records may be missing below.<//>`}
    <${Summary} name=${name} topic=${topic} />
    ${topic && html`<${Partitions} name=${name} partitions=${topic.partitions} query=${query} />`}
    ${topic && html`<${TopicSettings} topic=${topic} />`}
    <${TopicRecords} reading=${reading} heldBack=${heldBack(held)} />
  <//>`;
}
