// One queue: its figures, its status, and the tabs for its messages, dead letters and replays.

import { Alerts, QueueCharts, useAlerts } from './alerts.js';
import { isTeam, link, unchanged, useData, withQuery } from './data.js';
import { DeadLetters } from './dead-letters.js';
import { Action } from './dialog.js';
import { exactDuration } from './durations.js';
import { Messages } from './messages.js';
import { HandOver, MoveQueue } from './moving.js';
import {
  ago,
  badge,
  Card,
  count,
  countLink,
  duration,
  Facts,
  messageLink,
  Notice,
  number,
  Page,
  Table,
  Timeline,
  text,
  to,
  topicLinks,
  words,
} from './parts.js';
import { html } from './preact.js';
import { PUSH_STATES, perSecond, queueError, queueState } from './queues.js';
import { storedKey } from './record.js';
import { Replays, RunningReplay, StartReplay } from './replays.js';

function PushLimit({ push }) {
  const { concurrency, rate_per_second: rate, reason } = push.limit ?? push;
  return html`${number(concurrency)} at a time${rate && `, ${rate.toLocaleString('en')} per second`}
    <p class="faint">${reason ? `Lowered after ${reason}` : 'As configured'}</p>
    ${push.slowed_tenants > 0 && html`<p class="faint">Slowed down for ${count(push.slowed_tenants, 'tenant')}</p>`}`;
}

const Push = ({ name, push }) => html`
  ${push.error && html`<${Notice} tone="bad" title="${PUSH_STATES[push.state]?.[1]}: ${push.error}" runbook="push_failing" />`}
  <${Card} title="Push">
    <${Table} rows=${[push]} rowKey=${it => it.url} columns=${[
      ['URL', it => it.url, 'name'],
      ['Limit', it => html`<${PushLimit} push=${it} />`, 'prose'],
      ['Open requests', it => number(it.open_requests), 'n wide'],
    ]} />
    ${
      push.last_failure &&
      html`<${Table} rows=${[push.last_failure]} columns=${[
        ['Last failure', failure => messageLink(name, failure)],
        ['Error', it => it.error, 'prose'],
        ['Response', it => text(it.response || null), 'wide prose'],
      ]} />`
    }
  <//>`;

function Workers({ name }) {
  const workers = useData(`api/queues/${name}/workers`);
  const { data } = workers;
  const silent = data?.silent_nodes ?? [];
  const note = silent.length ? `${silent.join(', ')} did not respond` : 'Seen in the last 15 minutes';
  return html`
    <${Card} title="Workers" aside=${html`<span class="faint">${note}</span>`}>
      <${Table} source=${workers} rows=${data?.workers} empty="No worker has connected recently." columns=${[
        ['Worker', it => it.name ?? text(it.address), 'name'],
        ['Client', it => [it.principal && `${it.principal} `, html`<span class="faint">${text(it.address)}</span>`], 'wide'],
        ['Received', it => number(it.received), 'n'],
        ['Last request', it => (it.waiting ? `${number(it.waiting)} waiting` : ago(it.last_at)), 'n'],
      ]} />
    <//>`;
}

const StuckMessages = ({ queue }) => html`
  <${Card} title="Stuck messages" aside=${html`<span class="faint">Failing or in flight for more than ${exactDuration(queue.alert_after_ms)}</span>`}>
    <${Table} rows=${queue.stuck} columns=${[
      ['Message', it => messageLink(queue.queue, it)],
      ['Key', it => storedKey(it.key), 'cut'],
      ['Stuck for', it => duration(it.stuck_ms), 'n'],
      ['State', it => (it.in_flight ? 'In flight' : 'Retrying'), 'wide'],
      ['Worker', it => text(it.worker), 'wide cut'],
      ['Last error', it => text(it.reason), 'wide prose'],
    ]} />
  <//>`;

function waitsFor({ in_flight_ms, retry_in_ms }) {
  if (in_flight_ms != null) return `In flight for ${duration(in_flight_ms)}`;
  return retry_in_ms != null ? `Retry in ${duration(retry_in_ms)}` : 'Ready for delivery';
}

/** Returns the label of a key or a tenant if it can select messages: it is neither shortened nor binary. */
const exact = label => (/[…\uFFFD\p{Cc}]/u.test(label) ? null : label);

const BlockedKeys = ({ queue }) => html`
  <${Card} title="Most blocked keys" aside=${html`<span class="faint">${count(queue.blocked, 'message')} blocked in total</span>`}>
    <${Table} rows=${queue.blocked_keys} columns=${[
      ['Key', it => (it.key == null ? html`<span class="faint">Hidden</span>` : storedKey(it.key)), 'name'],
      ['Blocked', ({ key, blocked }) => countLink(queue.queue, blocked, { key: exact(key), state: 'blocked' }), 'n'],
      ['First message', it => messageLink(queue.queue, it)],
      ['State', waitsFor],
      ['Attempts', it => number(it.delivery_count), 'n wide'],
      ['Last error', it => text(it.reason), 'wide prose'],
    ]} />
  <//>`;

const Tenants = ({ queue }) => html`
  <${Card} title="Tenants with the most waiting messages" aside=${html`<span class="faint">Grouped by the header ${queue.tenant_header}</span>`}>
    <${Table} rows=${queue.tenants} columns=${[
      ['Tenant', it => (it.name == null ? html`<span class="faint">None or hidden</span>` : storedKey(it.name)), 'name'],
      ['Waiting', ({ name, waiting }) => (exact(name) ? countLink(queue.queue, waiting, { tenant: name }) : number(waiting)), 'n'],
    ]} />
  <//>`;

const LIMITS = {
  rate_per_second: 'Deliveries per second',
  max_in_flight: 'Messages in flight',
  tenant_rate_per_second: 'Deliveries per second for each tenant',
  tenant_max_in_flight: 'Messages in flight for each tenant',
  tenant_memory: 'Memory for the unfinished messages of each tenant',
  push: 'Pushes for retries and failing tenants',
};

function Limits({ queue }) {
  const fields = Object.keys(LIMITS).filter(field => Number.isFinite(queue[field]) || queue.limited_by.includes(field));
  if (fields.length === 0) return null;
  return html`
    <${Card} title="Limits">
      <${Table} rows=${fields} columns=${[
        ['Limit', field => LIMITS[field], 'prose'],
        ['At most', field => (Number.isFinite(queue[field]) ? queue[field].toLocaleString('en') : 'Automatic'), 'n'],
        ['State', field => (queue.limited_by.includes(field) ? badge('warn', 'Reached') : text(null))],
      ]} />
    <//>`;
}

function retries({ max_deliveries, retry_window_ms }) {
  if (retry_window_ms == null) return 'Unlimited';
  return `${count(max_deliveries, 'delivery', 'deliveries')}${retry_window_ms ? `, in about ${duration(retry_window_ms)}` : ''}`;
}

function Status({ queue, alerts }) {
  const name = queue.queue;
  const events = useData(withQuery('api/events', { queue: name, limit: 8 })).data?.events ?? [];
  return html`
    <${QueueCharts} queue=${queue} />
    ${queue.stuck.length > 0 && html`<${StuckMessages} queue=${queue} />`}
    ${queue.blocked_keys.length > 0 && html`<${BlockedKeys} queue=${queue} />`}
    ${queue.push && html`<${Push} name=${name} push=${queue.push} />`}
    <div class="columns">
      <div class="view">
        <${Limits} queue=${queue} />
        ${queue.tenants.length > 0 && html`<${Tenants} queue=${queue} />`}
        ${!queue.push && html`<${Workers} name=${name} />`}
        <${Facts} facts=${{
          State: queueState(queue, alerts),
          Order: queue.order === 'key' ? 'By key' : 'None',
          Owner: html`${text(queue.node)} <${MoveQueue} queue=${queue} />`,
          Topics: topicLinks(queue.topics),
          Retries: retries(queue),
          'Lost records': queue.lost ? badge('warn', number(queue.lost)) : '0',
          'Dead letter topic': to('topics', queue.dead_letter_topic),
        }} />
      </div>
      <${Card} title="Events" aside=${html`<a href=${link('events', null, { queue: name })}>All events</a>`}>
        <${Timeline} events=${events} empty="Nothing has happened recently." />
      <//>
    </div>`;
}

function DeleteQueue({ queue }) {
  const name = queue.queue;
  const done = () => {
    location.assign(link('queues'));
    return `The queue ${name} is deleted.`;
  };
  return html`
    <${Action} danger label="Delete" question="Delete ${name}?" method="DELETE" path="api/queues/${name}" precondition=${unchanged(queue)} done=${done}>
      <p>The queue's progress and delayed messages will be lost, and its dead letters can no longer be redriven. Its topics are not deleted.</p>
      <p>Workers that still run will get an error.</p>
    <//>`;
}

function Actions({ queue }) {
  const name = queue.queue;
  const path = `api/queues/${name}`;
  const retry = html`
    <${Action} key="retry" label="Retry now" question="Retry the failed messages of ${name} now?" path="${path}/retry"
      done=${({ retried }) => `${count(retried, 'message')} made due now.`}>
      <p>This skips the remaining wait of all messages that are retrying when you confirm. A moment ago, there were ${number(queue.retrying)}.</p>
    <//>`;
  const whilePaused = html`
    <${DeleteQueue} key="delete" queue=${queue} />
    <${Action} key="resume" label="Resume" question="Resume ${name}?" path="${path}/resume" precondition=${unchanged(queue)}>
      <p>Workers will receive messages again.</p>
    <//>`;
  const pause = html`
    <${Action} key="pause" label="Pause" question="Pause ${name}?" path="${path}/pause">
      <p>Messages in flight can still finish. No others are delivered until you resume the queue.</p>
    <//>`;
  return html`${queue.retrying > 0 && retry}<${StartReplay} key="replay" queue=${queue} />${queue.paused ? whilePaused : pause}<${HandOver} queue=${queue} />`;
}

/** A team's list lacks the queues that it may not view, such as one on which it only works. The node says which right is missing. */
function UnlistedQueue({ name }) {
  const { error } = useData(isTeam() ? `api/queues/${encodeURIComponent(name)}` : null);
  if (!isTeam() || error?.status === 404) return html`<${Notice} tone="plain" title="There is no such queue." />`;
  return error && html`<${Notice} tone="plain" title="This queue cannot be shown.">${error.message}<//>`;
}

const TABS = { status: Status, messages: Messages, dead_letters: DeadLetters, replays: Replays };

export function Queue({ name, query }) {
  const list = useData('api/queues');
  const queue = list.data?.queues.find(it => it.queue === name);
  const alerts = useAlerts({ queue: name });
  const tab = Object.hasOwn(TABS, query.tab) ? query.tab : 'status';
  const actions = queue && html`<${Actions} queue=${queue} />`;
  return html`<${Page} title=${name} parent="queues" sources=${[list]} actions=${actions}>
    ${
      queue
        ? html`
            <${Alerts} source=${alerts} />
            ${queueError(queue) && html`<${Notice} tone="bad" title=${queueError(queue)} />`}
            <${RunningReplay} name=${name} />
            <${Facts} large facts=${{
              Depth: countLink(name, queue.depth),
              'Oldest waiting': duration(queue.oldest_waiting_ms),
              'In flight': countLink(name, queue.in_flight, { state: 'in_flight' }),
              Retrying: countLink(name, queue.retrying, { state: 'retrying' }),
              Delayed: countLink(name, queue.delayed, { state: 'delayed' }),
              'Dead letters': countLink(name, queue.dead_letters, { tab: 'dead_letters' }),
              Finished: perSecond(queue.finished_per_second),
              Failed: perSecond(queue.failed_per_second),
            }} />
            <div class="tabs">${Object.keys(TABS).map(
              it => html`<a href=${link('queues', name, { tab: it })} aria-current=${it === tab ? 'page' : null}>${words(it)}</a>`,
            )}
            </div>
            <${TABS[tab]} queue=${queue} query=${query} alerts=${alerts} />`
        : html`<${UnlistedQueue} name=${name} />`
    }
  <//>`;
}
