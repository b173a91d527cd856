// The list of queues, and one queue with its dead letters.

import { Alerts, alertBadge, Backlog, useAlerts } from './alerts.js';
import { link, useData } from './data.js';
import { Action, badge, Card, count, duration, Facts, Notice, number, Page, Pager, pageOf, Search, Table, text, to, topicLinks } from './parts.js';
import { html } from './preact.js';
import { DeadLetters, Workers } from './workers.js';

const PUSH_STATES = {
  starting: ['plain', 'Push starts'],
  paused: ['warn', 'Push is paused'],
  down: ['bad', 'Endpoint is down'],
  blocked: ['bad', 'Push is blocked'],
};

const position = ({ topic, partition, offset }) => html`<a href=${link('topics', topic, { partition, offset })}>${topic} / ${partition} / ${offset}</a>`;

function PushLimit({ push }) {
  const { concurrency, rate_per_second: rate, reason } = push.limit ?? push;
  return html`${number(concurrency)} at a time${rate && `, ${rate.toLocaleString('en')} per second`}
    <p class="faint">${reason ? `Lowered after ${reason}` : 'As configured'}</p>`;
}

function Push({ name, push }) {
  const failure = push.last_failure;
  const [label, action, effect] = push.state === 'paused'
    ? ['Resume', 'resume', 'Its messages are sent to the endpoint again.']
    : ['Pause', 'pause', 'Open requests are completed, and further messages wait.'];
  const button = html`<${Action} label=${label} question="${label} the push of ${name}?" path="api/queues/${name}/${action}"><p>${effect}</p><//>`;
  return html`
    ${push.error && html`<${Notice} tone="bad" title="${PUSH_STATES[push.state]?.[1]}: ${push.error}" runbook="push_failing" />`}
    <${Card} title="Push" aside=${button}>
      <${Table} rows=${[push]} rowKey=${it => it.url} columns=${[
        ['URL', it => it.url, 'name'],
        ['Limit', it => html`<${PushLimit} push=${it} />`, 'prose'],
        ['Open requests', it => number(it.open_requests), 'n wide'],
      ]} />
      ${
        failure &&
        html`<${Table} rows=${[failure]} columns=${[
          ['Last failure', position],
          ['Error', it => it.error, 'prose'],
          ['Response', it => text(it.response || null), 'wide prose'],
        ]} />`
      }
    <//>`;
}

function waitsFor({ in_flight_ms, retry_in_ms }) {
  if (in_flight_ms != null) return `In flight for ${duration(in_flight_ms)}`;
  return retry_in_ms != null ? `Retry in ${duration(retry_in_ms)}` : 'Ready for delivery';
}

const BlockedKeys = ({ queue }) => html`
  <${Card} title="Keys that hold up the most" aside=${html`<span class="faint">${count(queue.blocked, 'message')} blocked in all</span>`}>
    <${Table} rows=${queue.blocked_keys} columns=${[
      ['Key', it => it.key ?? html`<span class="faint">You may not read it</span>`, 'name'],
      ['Blocked', it => number(it.blocked), 'n'],
      ['First message', position, 'wide'],
      ['Its state', waitsFor],
      ['Deliveries', it => number(it.delivery_count), 'n wide'],
      ['Last reason', it => text(it.reason), 'wide prose'],
    ]} />
  <//>`;

/** The figures of a queue are newer than its alerts, so they decide whether it may be called healthy. */
function state(queue, alerts) {
  if (queue.error) return badge('bad', 'Error');
  if (queue.push && queue.push.state !== 'active') return badge(...PUSH_STATES[queue.push.state]);
  const isUnattended = queue.depth && !queue.in_flight && !queue.waiting && !queue.push;
  const doubt = (isUnattended && badge('plain', 'No worker waits')) || (queue.dead_letters && badge('warn', 'Dead letters'));
  return alertBadge(alerts, 'queue', queue.queue, queue.depth != null && (doubt || badge('good', queue.push ? 'Pushing' : 'Healthy')));
}

export function Queues({ query }) {
  const list = useData('api/queues');
  const alerts = useAlerts();
  const queues = list.data?.queues.filter(it => [it.queue, ...it.topics].some(name => name.includes(query.search ?? ''))) ?? [];
  return html`<${Page} title="Queues" sources=${[list]}>
    <div class="toolbar"><${Search} query=${query} label="Search queue or topic" /></div>
    <${Card}>
      <${Table} rows=${pageOf(queues, query)} rowKey=${it => it.queue}
        empty=${query.search ? 'No queue matches.' : 'There are no queues. A worker creates one with POST /api/queues/{queue}/receive.'}
        columns=${[
          ['Queue', it => to('queues', it.queue), 'name'],
          ['State', it => state(it, alerts), 'wide'],
          ['Topics', it => topicLinks(it.topics), 'wide cut'],
          ['Depth', it => number(it.depth), 'n'],
          ['In flight', it => number(it.in_flight), 'n wide'],
          ['Blocked', it => number(it.blocked), 'n wide'],
          ['Oldest in flight', it => duration(it.oldest_in_flight_ms), 'n wide'],
          ['Dead letters', it => (it.dead_letters ? badge('warn', number(it.dead_letters)) : number(it.dead_letters)), 'n'],
        ]} />
      <${Pager} total=${queues.length} query=${query} />
    <//>
  <//>`;
}

export function Queue({ name }) {
  const list = useData('api/queues');
  const queue = list.data?.queues.find(it => it.queue === name);
  const alerts = useAlerts({ queue: name });
  const done = ({ redriven, complete }) => `${count(redriven, 'dead letter')} redriven.${complete ? '' : ' More are left: do it again.'}`;
  const redrive =
    queue &&
    html`
      <${Action} label="Redrive all" question="Redrive the dead letters of ${name}?" path="api/queues/${name}/redrive" done=${done}>
        <p>The workers of this queue get up to ${count(queue.dead_letters ?? 0, 'message')} again. Other readers of its topics do not.</p>
      <//>`;
  return html`<${Page} title=${name} parent="queues" sources=${[list]}>
    ${
      queue
        ? html`
            <${Alerts} source=${alerts} />
            ${queue.error && html`<${Notice} tone="bad" title=${queue.error} />`}
            <${Facts} large facts=${{
              Depth: number(queue.depth),
              'In flight': number(queue.in_flight),
              'Oldest in flight': duration(queue.oldest_in_flight_ms),
              Delayed: number(queue.delayed),
              'Waiting workers': number(queue.waiting),
              'Dead letters': number(queue.dead_letters),
            }} />
            ${queue.blocked_keys.length > 0 && html`<${BlockedKeys} queue=${queue} />`}
            <${Backlog} name=${name} title="Backlog" unit="messages" />
            <${Facts} facts=${{
              State: state(queue, alerts),
              Order: queue.order === 'key' ? 'By key' : 'None',
              Owner: text(queue.node),
              Topics: topicLinks(queue.topics),
              'Dead letter topic': to('topics', queue.dead_letter_topic),
              'Lost messages': queue.lost ? badge('warn', number(queue.lost)) : '0',
            }} />
            ${queue.push ? html`<${Push} name=${name} push=${queue.push} />` : html`<${Workers} name=${name} />`}
            <${Card} title="Newest dead letters" aside=${redrive}>
              <${DeadLetters} name=${name} topic=${queue.dead_letter_topic} counted=${queue.dead_letters} />
            <//>`
        : html`<${Notice} tone="plain" title="There is no such queue." />`
    }
  <//>`;
}
