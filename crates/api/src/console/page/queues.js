// The list of queues, and the form that creates one.

import { alertBadge, useAlerts } from './alerts.js';
import { link, useData } from './data.js';
import { Action, badge, Card, duration, number, Page, Pager, pageOf, Search, Table, to, topicLinks, useFields } from './parts.js';
import { html } from './preact.js';

/** So many queues are in the overview. */
const IN_OVERVIEW = 6;

export const PUSH_STATES = { starting: ['plain', 'Push starts'], down: ['bad', 'Endpoint is down'], blocked: ['bad', 'Push is blocked'] };

export const perSecond = rate => (rate == null ? number(rate) : `${number(rate)} /s`);

/** The figures of a queue are newer than its alerts, so they decide whether it may be called healthy. */
export function queueState(queue, alerts) {
  if (queue.error) return badge('bad', 'Error');
  if (queue.paused) return badge('warn', 'Paused');
  if (PUSH_STATES[queue.push?.state]) return badge(...PUSH_STATES[queue.push.state]);
  const isUnattended = queue.depth && !queue.in_flight && !queue.waiting && !queue.push && !queue.finished_per_second;
  const doubt = (isUnattended && badge('plain', 'No worker waits')) || (queue.dead_letters && badge('warn', 'Dead letters'));
  const limited = queue.limited_by.length > 0 && badge('plain', 'At its limit');
  return alertBadge(alerts, 'queue', queue.queue, queue.depth != null && (doubt || limited || badge('good', queue.push ? 'Pushing' : 'Healthy')));
}

const deadLetters = ({ queue, dead_letters }) =>
  dead_letters ? html`<a href=${link('queues', queue, { tab: 'dead_letters' })}>${badge('warn', number(dead_letters))}</a>` : number(dead_letters);

const columns = alerts => [
  ['Queue', it => to('queues', it.queue), 'name'],
  ['State', it => queueState(it, alerts), 'wide'],
  ['Depth', it => number(it.depth), 'n'],
  ['Oldest waiting', it => duration(it.oldest_waiting_ms), 'n'],
  ['In flight', it => number(it.in_flight), 'n wide'],
  ['Retrying', it => number(it.retrying), 'n wide'],
  ['Finished', it => perSecond(it.finished_per_second), 'n wide'],
  ['Failed', it => perSecond(it.failed_per_second), 'n wide'],
  ['Dead letters', deadLetters, 'n wide'],
];

/** The queues whose messages have waited for the longest time, and then the busiest. */
export function BusiestQueues({ alerts }) {
  const queues = useData('api/queues', 3000).data?.queues ?? [];
  const sorted = queues.toSorted((a, b) => b.oldest_waiting_ms - a.oldest_waiting_ms || b.finished_per_second - a.finished_per_second);
  const all = html`<a href=${link('queues')}>${queues.length > IN_OVERVIEW ? `All ${number(queues.length)} queues` : 'All queues'}</a>`;
  return (
    queues.length > 0 &&
    html`<${Card} title="Queues" aside=${all}><${Table} rows=${sorted.slice(0, IN_OVERVIEW)} rowKey=${it => it.queue} columns=${columns(alerts)} /><//>`
  );
}

/** The request would replace the configuration of an existing queue, so the form refuses the names of `queues`. */
function CreateQueue({ queues }) {
  const { values, field } = useFields({ order: 'none', start: 'earliest' });
  const { name = '', topics = '', order, start, group, time } = values;
  const exists = queues.some(it => it.queue === name);
  const starts = { earliest: start, latest: start, group: { group: group || name }, time: time && { timestamp: new Date(time).getTime() } };
  const body = () => ({ topics: topics.split(/[\s,]+/).filter(Boolean), order, start: starts[start] });
  const open = () => void location.assign(link('queues', name));
  return html`
    <${Action} label="Create a queue" question="Create a queue?" method="PUT" path="api/queues/${encodeURIComponent(name)}"
      body=${body} done=${open} isIncomplete=${!name || !topics || exists || !starts[start]}>
      <div class="fields">
        <label>Name<input ...${field('name')} autofocus /></label>
        <label>Topics<input ...${field('topics')} placeholder="orders, refunds" /></label>
        <label>Order<select ...${field('order')}><option value="none">None</option><option value="key">By key</option></select></label>
        <label>Start<select ...${field('start')}>
          <option value="earliest">At the oldest record</option>
          <option value="latest">At the end</option>
          <option value="group">Where a group stopped</option>
          <option value="time">At a time</option>
        </select></label>
        ${start === 'group' && html`<label>Group<input ...${field('group')} placeholder=${name} /></label>`}
        ${start === 'time' && html`<label>Local time<input ...${field('time')} type="datetime-local" step="1" /></label>`}
      </div>
      ${start === 'group' && html`<p class="faint">Stop its consumers first. The queue can have the group's name.</p>`}
      ${exists && html`<p class="error" role="alert">This queue already exists.</p>`}
    <//>`;
}

export function Queues({ query }) {
  const list = useData('api/queues');
  const alerts = useAlerts();
  const queues = list.data?.queues.filter(it => [it.queue, ...it.topics].some(name => name.includes(query.search ?? ''))) ?? [];
  return html`<${Page} title="Queues" sources=${[list]} actions=${list.data && html`<${CreateQueue} queues=${list.data.queues} />`}>
    <div class="toolbar"><${Search} query=${query} label="Search queue or topic" /></div>
    <${Card}>
      <${Table} rows=${pageOf(queues, query)} rowKey=${it => it.queue} empty=${query.search ? 'No queue matches.' : 'There are no queues.'}
        columns=${[...columns(alerts), ['Topics', it => topicLinks(it.topics), 'wide cut']]} />
      <${Pager} total=${queues.length} query=${query} />
    <//>
  <//>`;
}
