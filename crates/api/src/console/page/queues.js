// The list of queues.

import { alertBadge, useAlerts } from './alerts.js';
import { isTeam, link, useData } from './data.js';
import { CreateQueue } from './moving.js';
import { badge, Card, countLink, duration, number, Page, Pager, pageOf, Search, Table, to, topicLinks } from './parts.js';
import { html } from './preact.js';

/** So many queues are in the overview. */
const IN_OVERVIEW = 6;

export const PUSH_STATES = { starting: ['plain', 'Push is starting'], down: ['bad', 'Endpoint is down'], blocked: ['bad', 'Push is blocked'] };

export const perSecond = rate => (rate == null ? number(rate) : `${number(rate)} /s`);

export const queueError = queue => queue.kafka_error ?? queue.dead_letter_error;

/** The figures of a queue are newer than its alerts, so they decide whether it may be called healthy. */
export function queueState(queue, alerts) {
  if (queueError(queue)) return badge('bad', 'Error');
  if (queue.paused) return badge('warn', 'Paused');
  if (PUSH_STATES[queue.push?.state]) return badge(...PUSH_STATES[queue.push.state]);
  return alertBadge(alerts, 'queue', queue.queue, queue.depth != null && stateOfFigures(queue));
}

function stateOfFigures(queue) {
  const isFinishing = queue.finished_per_second > 0;
  if (queue.failed_per_second > queue.finished_per_second) return badge('warn', 'Recent failures');
  if (queue.retrying && !isFinishing) return badge('warn', 'Retrying');
  if (queue.depth && !queue.in_flight && !queue.waiting && !queue.push && !isFinishing) return badge('plain', 'No active worker');
  if (queue.dead_letters) return badge('warn', 'Dead letters');
  if (queue.limited_by.length > 0) return badge('plain', 'At its limit');
  return badge('good', queue.push ? 'Pushing' : 'Healthy');
}

const deadLetters = ({ queue, dead_letters }) =>
  dead_letters ? html`<a href=${link('queues', queue, { tab: 'dead_letters' })}>${badge('warn', number(dead_letters))}</a>` : number(dead_letters);

const columns = alerts => [
  ['Queue', it => to('queues', it.queue), 'name'],
  ['State', it => queueState(it, alerts)],
  ['Depth', row => countLink(row.queue, row.depth), 'n'],
  ['Oldest waiting', it => duration(it.oldest_waiting_ms), 'n wide'],
  ['In flight', row => countLink(row.queue, row.in_flight, { state: 'in_flight' }), 'n wide'],
  ['Retrying', row => countLink(row.queue, row.retrying, { state: 'retrying' }), 'n wide'],
  ['Finished', it => perSecond(it.finished_per_second), 'n wide'],
  ['Failed', it => perSecond(it.failed_per_second), 'n wide'],
  ['Dead letters', deadLetters, 'n wide'],
];

/** The queues whose messages have waited for the longest time, and then the busiest. */
export function BusiestQueues({ alerts }) {
  const list = useData('api/queues', 3000);
  const queues = list.data?.queues ?? [];
  const sorted = queues.toSorted((a, b) => b.oldest_waiting_ms - a.oldest_waiting_ms || b.finished_per_second - a.finished_per_second);
  const all = html`<a href=${link('queues')}>${queues.length > IN_OVERVIEW ? `All ${number(queues.length)} queues` : 'All queues'}</a>`;
  return (
    queues.length > 0 &&
    html`<${Card} title="Queues" aside=${all}><${Table} source=${list} rows=${sorted.slice(0, IN_OVERVIEW)} rowKey=${it => it.queue} columns=${columns(alerts)} /><//>`
  );
}

export function Queues({ query }) {
  const list = useData('api/queues');
  const alerts = useAlerts();
  const queues = list.data?.queues.filter(it => [it.queue, ...it.topics].some(name => name.includes(query.search ?? ''))) ?? [];
  const none = query.search ? 'No queue matches.' : 'There are no queues.';
  const hidden = isTeam() && ' The list has only those that you may view, which needs the right view_queues.';
  return html`<${Page} title="Queues" sources=${[list]} actions=${list.data && html`<${CreateQueue} />`}>
    <div class="toolbar"><${Search} query=${query} label="Search queue or topic" /></div>
    <${Card}>
      <${Table} rows=${pageOf(queues, query)} rowKey=${it => it.queue} empty=${[none, hidden]}
        columns=${[...columns(alerts), ['Topics', it => topicLinks(it.topics), 'wide cut']]} />
      <${Pager} total=${queues.length} query=${query} />
    <//>
  <//>`;
}
