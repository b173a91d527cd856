// The list of consumer groups, and one group.

import { Alerts, alertBadge, Backlog, useAlerts } from './alerts.js';
import { link, unchanged, useData, withQuery } from './data.js';
import { Action } from './dialog.js';
import { CreateQueue } from './moving.js';
import { ago, badge, Card, Facts, Notice, number, PAGE_SIZE, Page, Pager, pageOf, Search, Table, text, to, topicLinks } from './parts.js';
import { html } from './preact.js';
import { nextRecordColumn, ResetOffsets } from './repair.js';
import { behind, sessionColumns } from './sessions.js';

const partitionName = it => [to('topics', it.topic), html`<span class="faint"> / </span>${it.partition}`];
const measured = at => html`<span class="faint note">${at ? html`Measured ${ago(at)}` : 'Asking Kafka…'}</span>`;

/** Each request asks all brokers, so it is repeated less often. */
function NativeGroups({ search }) {
  const list = useData(withQuery('api/groups', { search, native: true, limit: PAGE_SIZE }), 30000);
  const { group_ids: ids = [], total = 0, error: refusal } = list.data?.native ?? {};
  const none = refusal ? `These groups cannot be listed: ${refusal}.` : 'There are no other groups that you have access to.';
  return html`
    <${Card} title="Other groups in Kafka" aside=${html`<span class="faint">Native clients, or no session in the last 6 hours</span>`}>
      <${Table} source=${list} rows=${ids} empty=${none} columns=${[['Group', id => to('groups', id), 'name']]} />
      ${total > ids.length && html`<div class="pager">Showing the first ${ids.length} of ${number(total)}. Search to find the others.</div>`}
    <//>`;
}

/** `alerts` is a result of `useAlerts`. */
export function GroupTable({ groups, alerts, empty }) {
  const state = it => alertBadge(alerts, 'group_id', it.group_id, it.lag_records != null && (it.sessions ? badge('good', 'Healthy') : badge('plain', 'Idle')));
  return html`<${Table} rows=${groups} rowKey=${it => it.group_id} empty=${empty} columns=${[
    ['Group', it => to('groups', it.group_id), 'name'],
    ['State', state],
    ['Topics', it => topicLinks(it.topics), 'wide cut'],
    ['Sessions', it => (it.sessions ? number(it.sessions) : badge(it.lag_records ? 'warn' : 'plain', 'None')), 'n wide'],
    ['Lag', it => number(it.lag_records), 'n'],
    ['Behind', behind, 'n wide'],
  ]} />`;
}

export function Groups({ query }) {
  const list = useData(withQuery('api/groups', { search: query.search, page: query.page, limit: PAGE_SIZE }));
  const { groups = [], total = 0, measured_at } = list.data ?? {};
  const alerts = useAlerts();
  return html`<${Page} title="Groups" sources=${[list]}>
    <div class="toolbar"><${Search} query=${query} label="Search group or topic" />${measured(measured_at)}</div>
    <${Card}>
      <${GroupTable} groups=${groups} alerts=${alerts}
        empty=${['No matching group has had a session in the last 6 hours. ', query.search && ['Ask Kafka for ', to('groups', query.search), '.']]} />
      <${Pager} total=${total} query=${query} />
    <//>
    <${NativeGroups} search=${query.search} />
  <//>`;
}

/** Returns the topics in which a group has offsets. */
function committedTopics({ partitions, other_offsets }) {
  const read = partitions.filter(it => it.committed != null).map(it => it.topic);
  return [...new Set([...read, ...Object.keys(other_offsets)])];
}

function DeleteGroup({ name, group }) {
  const path = `api/groups/${encodeURIComponent(name)}`;
  const topics = committedTopics(group);
  const done = () => {
    location.assign(link('groups'));
    return `The group ${name} is deleted.`;
  };
  const loss = topics.length > 0 ? `Its offsets in ${topics.join(', ')} will be lost.` : 'It has no offsets.';
  return html`
    <${Action} danger label="Delete" question="Delete the group ${name}?" method="DELETE" path=${path} precondition=${unchanged(group)} done=${done}>
      <p>${loss} If a client uses the group again, it starts where its reset policy says. The topics are not changed.</p>
    <//>`;
}

/** The offsets in partitions that the group no longer reads. */
const OtherOffsets = ({ offsets }) => html`
  <${Card} title="Other offsets" aside=${html`<span class="faint">The group no longer reads these partitions</span>`}>
    <div class="preview">
      <${Table} rows=${offsets} columns=${[['Partition', partitionName, 'name'], ['Committed', it => number(it.committed), 'n']]} />
    </div>
  <//>`;

export function Group({ name, query }) {
  const group = useData(`api/groups/${encodeURIComponent(name)}`, 5000);
  const sessions = useData(withQuery('api/consumers', { group_id: name, sort: 'lag_records', limit: 10 }));
  const { members, partitions = [], other_offsets = {}, exists } = group.data ?? {};
  const others = Object.entries(other_offsets).flatMap(([topic, offsets]) =>
    Object.entries(offsets).map(([partition, committed]) => ({ topic, partition, committed })),
  );
  const member = it => (it.consumer_id ? to('sessions', it.consumer_id) : it.client_id);
  const holder = ({ topic, partition }) => members?.filter(it => Object.hasOwn(it.assignment, topic) && it.assignment[topic].includes(partition)).map(member);
  const isKnown = partitions.length > 0 && !group.isStale && !partitions.some(it => it.error);
  const lag = isKnown ? partitions.reduce((sum, it) => sum + it.lag_records, 0) : null;
  const alerts = useAlerts({ group_id: name });
  const topics = [...new Set(partitions.map(it => it.topic))];
  const reset = topics.length > 0 && html`<${ResetOffsets} group=${name} topics=${topics} />`;
  const queues = useData('api/queues', 10000).data?.queues;
  const isNoQueue = queues?.every(listed => listed.queue !== name);
  const takeOver = topics.length > 0 && isNoQueue && html`<${CreateQueue} group=${name} topics=${topics} />`;
  const isEmpty = members?.length === 0 && sessions.data?.total === 0 && !group.data.partial;
  const remove = isEmpty && isNoQueue && html`<${DeleteGroup} name=${name} group=${group.data} />`;
  if (exists === false) {
    return html`<${Page} title=${name} parent="groups" sources=${[group]}><${Notice} tone="plain" title="There is no such group." /><//>`;
  }
  return html`<${Page} title=${name} parent="groups" sources=${[group, sessions]} actions=${[takeOver, reset, remove]}>
    <${Alerts} source=${alerts} />
    ${group.data?.partial && html`<${Notice} tone="warn" title="Part of this group is hidden.">It has members or offsets that you may not see.<//>`}
    <${Facts} large facts=${{
      Lag: number(lag),
      Behind: behind({ lag_records: lag, lag_ms: Math.max(0, ...partitions.map(it => it.lag_ms)) }),
      Members: number(members?.length),
      Partitions: number(partitions.length),
    }} />
    <${Backlog} name=${name} title="Lag" unit="records" current=${lag} />
    ${
      members &&
      html`<${Card} title="Members">
        <${Table} rows=${members} empty=${group.data.partial ? 'You see none of its members.' : 'The group has no members.'} columns=${[
          ['Member', member, 'name'],
          ['Kind', it => (it.consumer_id ? badge('info', 'Session') : badge('plain', 'Native client'))],
          ['Host', it => text(it.host.replace(/^\//, '') || null), 'wide'],
          ['Partitions', it => number(Object.values(it.assignment).flat().length), 'n'],
        ]} />
      <//>`
    }
    ${
      sessions.data?.total > 0 &&
      html`
        <${Card} title="Sessions" aside=${html`<a href=${link('sessions', null, { group_id: name })}>All ${sessions.data.total}</a>`}>
          <${Table} rows=${sessions.data.consumers} columns=${sessionColumns('Session', 'State', 'Client', 'Node', 'Lag', 'Idle')} />
        <//>`
    }
    <${Card} title="Offsets">
      <${Table} rows=${pageOf(partitions, query)} empty=${group.data?.partial ? 'You see none of its offsets.' : 'The group has no offsets.'} columns=${[
        ['Partition', partitionName, 'name'],
        ['Member', holder, 'wide cut'],
        ['Committed', it => number(it.committed), 'n'],
        ['End', it => number(it.end), 'n wide'],
        ['Lag', it => number(it.lag_records), 'n'],
        ['Behind', behind, 'n wide'],
        nextRecordColumn(name),
      ]} />
      <${Pager} total=${partitions.length} query=${query} />
    <//>
    ${others.length > 0 && html`<${OtherOffsets} offsets=${others} />`}
  <//>`;
}
