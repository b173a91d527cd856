// The list of sessions, and one session.

import { link, unchanged, useData, withQuery } from './data.js';
import { Action } from './dialog.js';
import { exactDuration } from './durations.js';
import {
  ago,
  badge,
  Card,
  Chip,
  duration,
  Facts,
  Notice,
  number,
  PAGE_SIZE,
  Page,
  Pager,
  Search,
  Table,
  Timeline,
  text,
  to,
  topicLinks,
  words,
} from './parts.js';
import { html } from './preact.js';
import { nextRecordColumn, ResetOffsets, sentence } from './repair.js';

/** How each `cause` of the API is shown, the most serious first. The runbook has a section for each. */
const CAUSES = {
  kafka_unreachable: { label: 'No Kafka', tone: 'bad' },
  kafka_error: { label: 'Kafka error', tone: 'bad' },
  shared_id: { label: 'Shared id', tone: 'bad' },
  crash_loop: { label: 'Crash loop', tone: 'bad' },
  joining: { label: 'Joining', tone: 'warn' },
  throttled: { label: 'Throttled', tone: 'warn' },
  not_polling: { label: 'Not polling', tone: 'warn' },
  hanging: { label: 'Hanging', tone: 'warn' },
  not_committing: { label: 'Not committing', tone: 'warn' },
  open_transaction: { label: 'Open transaction', tone: 'warn' },
  blocked: { label: 'Blocked', tone: 'warn' },
  too_slow: { label: 'Too slow', tone: 'plain' },
  no_partitions: { label: 'No partitions', tone: 'plain', runbook: 'A consumer is stuck' },
};

function state({ live }) {
  if (!live) return badge('plain', 'Unknown');
  const cause = CAUSES[live.diagnosis?.cause];
  if (cause) return badge(cause.tone, cause.label);
  return live.partitions == null ? badge('info', 'Joining') : badge('good', 'Healthy');
}

const idle = live => (live?.poll_waiting ? html`<span class="faint">polling</span>` : duration(live?.idle_ms));
export const behind = it => duration(it?.lag_records ? it.lag_ms : null);

const COLUMNS = [
  ['Session', it => to('sessions', it.consumer_id), 'name', 'id'],
  ['State', state, '', 'cause'],
  ['Group', it => to('groups', it.group_id), 'wide cut'],
  ['Topics', it => topicLinks(it.topics), 'wide cut'],
  ['Client', it => [it.principal && `${it.principal} `, html`<span class="faint">${it.live?.client_address}</span>`], 'wide cut'],
  ['Node', it => it.owner, 'wide'],
  ['Lag', it => number(it.live?.lag_records), 'n', 'lag_records'],
  ['Behind', it => behind(it.live), 'n wide', 'lag_ms'],
  ['Idle', it => idle(it.live), 'n wide', 'idle_ms'],
];

/** Returns these columns of the list, for a table that cannot be sorted. */
export const sessionColumns = (...names) => COLUMNS.filter(([name]) => names.includes(name)).map(column => column.slice(0, 3));

export function Sessions({ query }) {
  const { search, cause, node, group_id, topic, principal, page, sort = 'lag_records' } = query;
  const filters = { node, group_id, topic, principal };
  const list = useData(withQuery('api/consumers', { ...filters, search, cause, sort, page, limit: PAGE_SIZE }));
  const { consumers = [], causes = {}, total = 0, silent_nodes: silent = [] } = list.data ?? {};
  const isFiltered = [search, cause, ...Object.values(filters)].some(Boolean);
  return html`<${Page} title="Sessions" sources=${[list]}>
    ${
      silent.length > 0 &&
      html`<${Notice} tone="warn" title="${silent.join(', ')} did not respond in time.">
        The state of their sessions is unknown.
      <//>`
    }
    <div class="toolbar">
      <${Search} query=${query} label="Search id, group, topic or client" />
      ${Object.entries(filters).map(
        ([name, value]) =>
          value &&
          html`
            <${Chip} query=${query} name=${name} value=${value}>${words(name)}: ${value} ×<//>`,
      )}
      ${Object.entries(CAUSES).map(
        ([name, it]) =>
          (causes[name] || cause === name) &&
          html`
            <${Chip} key=${name} query=${query} name="cause" value=${name}><i class=${it.tone} />${it.label} <b>${causes[name] ?? 0}</b><//>`,
      )}
    </div>
    <${Card}>
      <${Table} columns=${COLUMNS} rows=${consumers} rowKey=${it => it.consumer_id} sort=${sort}
        empty=${
          isFiltered
            ? html`No session matches. Look for ended sessions in the <a href=${link('events', null, { consumer_id: search })}>events</a>.`
            : 'There are no sessions that you may see. A client creates one with POST /api/consumers/subscribe.'
        } />
      <${Pager} total=${total} query=${query} />
    <//>
  <//>`;
}

function Verdict({ consumer, last }) {
  if (!consumer) {
    const detail = ['expired', 'ended'].includes(last.kind) ? last.detail : 'Its node has not reported why.';
    return html`<${Notice} tone="plain" title="This session has ${last.kind === 'expired' ? 'expired' : 'ended'}. ${detail}"
      runbook="My session has vanished">Its last event was ${ago(last.at)}, on ${last.node}.<//>`;
  }
  const { live, owner } = consumer;
  if (!live) return html`<${Notice} tone="warn" title="The session is moving, or ${owner} is not responding." runbook="sessions_without_owner" />`;
  if (!live.diagnosis && live.partitions == null) return html`<${Notice} tone="plain" title="This session is waiting for its partitions." />`;
  if (!live.diagnosis) return html`<${Notice} tone="good" title="This session is healthy." />`;
  const { tone = 'warn', runbook = live.diagnosis.cause } = CAUSES[live.diagnosis.cause] ?? {};
  return html`<${Notice} tone=${tone} title=${sentence(live.diagnosis, consumer.group_id)} runbook=${runbook} />`;
}

function Partitions({ group, partitions }) {
  const most = Math.max(1, ...partitions.map(it => it.lag_records));
  const part = (records, classes) => html`<i class=${classes} style=${{ width: `${(100 * records) / most}%` }} />`;
  const bar = it => {
    const unread = (it.end ?? it.position) - it.position;
    return html`<span class="bar wide">${part(it.lag_records - unread, 'uncommitted')}${part(unread, '')}</span>`;
  };
  return html`<${Table} rows=${partitions} empty="No partitions are assigned." columns=${[
    ['Partition', it => [to('topics', it.topic), html`<span class="faint"> / </span>${it.partition}`], 'name'],
    ['Committed', it => number(it.committed), 'n'],
    ['Position', it => number(it.position), 'n'],
    ['End', it => number(it.end), 'n wide'],
    ['Lag', it => [bar(it), number(it.lag_records)], 'n'],
    ['Behind', behind, 'n wide'],
    nextRecordColumn(group),
  ]} />`;
}

export function Session({ name }) {
  const path = `api/consumers/${encodeURIComponent(name)}`;
  const session = useData(`${path}/details`, 1000);
  const { consumer, partitions, requests, events } = session.data ?? {};
  const live = consumer?.live;
  const end =
    consumer &&
    html`
      <${ResetOffsets} group=${consumer.group_id} topics=${[...new Set([...partitions.map(it => it.topic), ...consumer.topics])]} />
      <${Action} danger label="End session" question="End the session ${name}?" path="${path}/end" precondition=${unchanged(consumer)}
        done=${() => `The session ${name} has ended.`}>
        <p>It leaves the group ${consumer.group_id}, and other members get its partitions. Its client gets 404, and can subscribe again.</p>
      <//>`;
  const legend = html`<span class="legend wide"><i class="uncommitted" />Not committed<i />Not read</span>`;
  const life = events && html`<${Card} title="Timeline"><${Timeline} events=${events} empty="No recent events." /><//>`;
  return html`<${Page} title=${name} parent="sessions" sources=${[session]} actions=${end}>
    ${session.data && html`<${Verdict} consumer=${consumer} last=${events[0]} />`}
    ${
      consumer
        ? html`
            <${Facts} large facts=${{
              Lag: [number(live?.lag_records), html`<span class="faint"> ${live?.lag_records === 1 ? 'record' : 'records'}</span>`],
              Behind: behind(live),
              Idle: live?.poll_waiting
                ? 'Polling'
                : [duration(live?.idle_ms), html`<span class="faint"> of ${exactDuration(consumer.session_timeout_ms)}</span>`],
              Partitions: number(live?.partitions),
            }} />
            <div class="columns">
              <div class="view">
                <${Card} title="Partitions" aside=${legend}><${Partitions} group=${consumer.group_id} partitions=${partitions} /><//>
                <${Card} title="Requests" aside=${html`<span class="faint">Since it started on ${consumer.owner}</span>`}>
                  <${Table} rows=${[...requests].sort((a, b) => `${a.request}${a.address}${a.error}`.localeCompare(`${b.request}${b.address}${b.error}`))}
                    empty="No requests yet." columns=${[
                      ['Request', it => html`<code>${it.request}</code>`],
                      ['Client', it => text(it.address), 'wide'],
                      ['Response', it => (it.error ? badge('bad', it.error) : badge('good', 'OK'))],
                      ['Count', it => number(it.count), 'n'],
                      ['Records', it => number(it.records || null), 'n wide'],
                      ['Last', it => ago(it.last_at), 'n'],
                    ]} />
                <//>
              </div>
              <div class="view">
                <${Facts} facts=${{
                  Group: to('groups', consumer.group_id),
                  Topics: topicLinks(consumer.topics),
                  Node: consumer.owner,
                  Principal: text(consumer.principal),
                  Client: text(live?.client_address),
                  Created: ago(consumer.created_at),
                }} />
                ${life}
              </div>
            </div>`
        : life
    }
  <//>`;
}
