// One queue: its figures, its status, and the tabs for its messages, dead letters and replays.

import { Alerts, Backlog, useAlerts } from './alerts.js';
import { link, useData, withQuery } from './data.js';
import { DeadLetters } from './dead-letters.js';
import { Messages, messageLink, positionLink } from './messages.js';
import { Action, ago, badge, Card, count, duration, Facts, Notice, number, Page, Table, Timeline, text, to, topicLinks, words } from './parts.js';
import { html } from './preact.js';
import { PUSH_STATES, perSecond, queueState } from './queues.js';
import { Replays, RunningReplay, StartReplay } from './replays.js';

function PushLimit({ push }) {
  const { concurrency, rate_per_second: rate, reason } = push.limit ?? push;
  return html`${number(concurrency)} at a time${rate && `, ${rate.toLocaleString('en')} per second`}
    <p class="faint">${reason ? `Lowered after ${reason}` : 'As configured'}</p>
    ${push.slowed_tenants > 0 && html`<p class="faint">Slowed down for ${count(push.slowed_tenants, 'tenant')}</p>`}`;
}

const Push = ({ push }) => html`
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
        ['Last failure', positionLink],
        ['Error', it => it.error, 'prose'],
        ['Response', it => text(it.response || null), 'wide prose'],
      ]} />`
    }
  <//>`;

function Workers({ name }) {
  const { data, error } = useData(`api/queues/${name}/workers`);
  const silent = data?.silent_nodes ?? [];
  const note = silent.length ? `${silent.join(', ')} did not respond` : 'Seen in the last 15 minutes';
  return html`
    <${Card} title="Workers" aside=${html`<span class="faint">${note}</span>`}>
      <${Table} rows=${data?.workers ?? []} empty=${error?.message ?? (data ? 'No worker was seen.' : 'Asking the nodes…')} columns=${[
        ['Worker', it => it.name ?? text(it.address), 'name'],
        ['Client', it => [it.principal && `${it.principal} `, html`<span class="faint">${text(it.address)}</span>`], 'wide'],
        ['Received', it => number(it.received), 'n'],
        ['Last request', it => (it.waiting ? `${number(it.waiting)} waiting` : ago(it.last_at)), 'n'],
      ]} />
    <//>`;
}

const StuckMessages = ({ queue }) => html`
  <${Card} title="Stuck messages" aside=${html`<span class="faint">Failing or in flight for more than ${duration(queue.alert_after_ms)}</span>`}>
    <${Table} rows=${queue.stuck} columns=${[
      ['Message', it => messageLink(queue.queue, it)],
      ['Key', it => text(it.key), 'wide cut'],
      ['Stuck for', it => duration(it.stuck_ms), 'n'],
      ['State', it => (it.in_flight ? 'In flight' : 'Retrying'), 'wide'],
      ['Worker', it => text(it.worker), 'wide cut'],
      ['Last reason', it => text(it.reason), 'wide prose'],
    ]} />
  <//>`;

function waitsFor({ in_flight_ms, retry_in_ms }) {
  if (in_flight_ms != null) return `In flight for ${duration(in_flight_ms)}`;
  return retry_in_ms != null ? `Retry in ${duration(retry_in_ms)}` : 'Ready for delivery';
}

const BlockedKeys = ({ queue }) => html`
  <${Card} title="Keys that hold up the most" aside=${html`<span class="faint">${count(queue.blocked, 'message')} blocked in all</span>`}>
    <${Table} rows=${queue.blocked_keys} columns=${[
      ['Key', it => it.key ?? html`<span class="faint">You may not read it</span>`, 'name'],
      ['Blocked', it => number(it.blocked), 'n'],
      ['First message', it => messageLink(queue.queue, it), 'wide'],
      ['Its state', waitsFor],
      ['Deliveries', it => number(it.delivery_count), 'n wide'],
      ['Last reason', it => text(it.reason), 'wide prose'],
    ]} />
  <//>`;

const Tenants = ({ queue }) => html`
  <${Card} title="Tenants with the most waiting messages" aside=${html`<span class="faint">By the header ${queue.tenant_header}</span>`}>
    <${Table} rows=${queue.tenants} columns=${[
      ['Tenant', it => it.name ?? html`<span class="faint">None, or you may not read it</span>`, 'name'],
      ['Waiting', it => number(it.waiting), 'n'],
    ]} />
  <//>`;

const LIMITS = {
  rate_per_second: 'Deliveries per second',
  max_in_flight: 'Messages in flight',
  tenant_rate_per_second: 'Deliveries per second for each tenant',
  tenant_max_in_flight: 'Messages in flight for each tenant',
  tenant_memory: 'Memory for the unfinished messages of each tenant',
  push: 'Pushes of retries, and of tenants that fail',
};

function Limits({ queue }) {
  const fields = Object.keys(LIMITS).filter(field => Number.isFinite(queue[field]) || queue.limited_by.includes(field));
  if (fields.length === 0) return null;
  return html`
    <${Card} title="Limits">
      <${Table} rows=${fields} columns=${[
        ['Limit', field => LIMITS[field], 'prose'],
        ['At most', field => (Number.isFinite(queue[field]) ? queue[field].toLocaleString('en') : 'Automatic'), 'n'],
        ['State', field => (queue.limited_by.includes(field) ? badge('warn', 'Holds messages back') : text(null))],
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
    ${queue.stuck.length > 0 && html`<${StuckMessages} queue=${queue} />`}
    ${queue.blocked_keys.length > 0 && html`<${BlockedKeys} queue=${queue} />`}
    ${queue.push && html`<${Push} push=${queue.push} />`}
    <div class="columns">
      <div class="view">
        <${Backlog} name=${name} title="Depth" unit="messages" current=${queue.depth} />
        <${Limits} queue=${queue} />
        ${queue.tenants.length > 0 && html`<${Tenants} queue=${queue} />`}
        ${!queue.push && html`<${Workers} name=${name} />`}
        <${Facts} facts=${{
          State: queueState(queue, alerts),
          Order: queue.order === 'key' ? 'By key' : 'None',
          Owner: text(queue.node),
          Topics: topicLinks(queue.topics),
          Retries: retries(queue),
          'Lost messages': queue.lost ? badge('warn', number(queue.lost)) : '0',
          'Dead letter topic': to('topics', queue.dead_letter_topic),
        }} />
      </div>
      <${Card} title="Events" aside=${html`<a href=${link('events', null, { queue: name })}>All events</a>`}>
        <${Timeline} events=${events} empty="Nothing has happened recently." />
      <//>
    </div>`;
}

/** Describes the response to a commit. If a consumer would not continue exactly, that is an error. */
function committed({ in_flight, repeated, skipped }) {
  if (!in_flight && !repeated && !skipped) return 'The offsets are committed. A consumer that continues there skips and repeats nothing.';
  throw new Error(
    `The offsets are committed, but a consumer would repeat ${count(repeated, 'message')} and skip ${number(skipped)}. Workers still have ${number(in_flight)}.`,
  );
}

function Actions({ queue }) {
  const name = queue.queue;
  const path = `api/queues/${name}`;
  const retry = html`
    <${Action} key="retry" label="Retry now" question="Retry the failed messages of ${name} now?" path="${path}/retry">
      <p>${count(queue.retrying ?? 0, 'message')} no longer ${queue.retrying === 1 ? 'waits for its' : 'wait for their'} backoff.</p>
    <//>`;
  const whilePaused = html`
    <${Action} key="commit" label="Commit offsets" question="Commit the offsets of ${name}?" path="${path}/commit" done=${committed}>
      <p>A native consumer of the group ${name} can then continue where the queue is.</p>
    <//>
    <${Action} key="delete" danger label="Delete" question="Delete ${name}?" method="DELETE" path=${path} done=${() => void location.assign(link('queues'))}>
      <p>Its progress and its delayed messages are lost, and its dead letters can no longer be redriven. Its topics stay.</p>
      <p>Stop its workers first. They may create the queue again, and repeat all finished work.</p>
    <//>
    <${Action} key="resume" label="Resume" question="Resume ${name}?" path="${path}/resume"><p>Its messages are delivered again.</p><//>`;
  const pause = html`
    <${Action} key="pause" label="Pause" question="Pause ${name}?" path="${path}/pause">
      <p>Messages in flight can still be finished. All others wait, and so do the workers.</p>
    <//>`;
  return html`${queue.retrying > 0 && retry}<${StartReplay} key="replay" name=${name} />${queue.paused ? whilePaused : pause}`;
}

const TABS = { status: Status, messages: Messages, dead_letters: DeadLetters, replays: Replays };

export function Queue({ name, query }) {
  const list = useData('api/queues');
  const queue = list.data?.queues.find(it => it.queue === name);
  const alerts = useAlerts({ queue: name });
  const tab = Object.hasOwn(TABS, query.tab) ? query.tab : 'status';
  return html`<${Page} title=${name} parent="queues" sources=${[list]} actions=${queue && html`<${Actions} queue=${queue} />`}>
    ${
      queue
        ? html`
            <${Alerts} source=${alerts} />
            ${queue.error && html`<${Notice} tone="bad" title=${queue.error} />`}
            <${RunningReplay} name=${name} />
            <${Facts} large facts=${{
              Depth: number(queue.depth),
              'Oldest waiting': duration(queue.oldest_waiting_ms),
              'In flight': number(queue.in_flight),
              Retrying: number(queue.retrying),
              Delayed: number(queue.delayed),
              'Dead letters': number(queue.dead_letters),
              Finished: perSecond(queue.finished_per_second),
              Failed: perSecond(queue.failed_per_second),
            }} />
            <div class="tabs">${Object.keys(TABS).map(
              it => html`<a href=${link('queues', name, { tab: it })} aria-current=${it === tab ? 'page' : null}>${words(it)}</a>`,
            )}
            </div>
            <${TABS[tab]} queue=${queue} query=${query} alerts=${alerts} />`
        : html`<${Notice} tone="plain" title="There is no such queue." />`
    }
  <//>`;
}
