// The list of queues, and one queue with its dead letters.

import { useData } from './data.js';
import { measured } from './groups.js';
import { Action, badge, Card, count, duration, Facts, Notice, number, Page, Pager, pageOf, Search, Table, to, topicLinks } from './parts.js';
import { html } from './preact.js';
import { DeadLetters, Workers } from './workers.js';

const PUSH_STATES = {
  starting: ['plain', 'Push starts'],
  active: ['good', 'Pushing'],
  paused: ['warn', 'Push is paused'],
  down: ['bad', 'Endpoint is down'],
  blocked: ['bad', 'Push is blocked'],
};

function Push({ name, push }) {
  const [label, action, effect] = push.paused
    ? ['Resume', 'resume', 'Its messages are sent to the endpoint again.']
    : ['Pause', 'pause', 'Open requests are completed, and further messages wait.'];
  const button = html`<${Action} label=${label} question="${label} the push of ${name}?" path="api/queues/${name}/${action}"><p>${effect}</p><//>`;
  return html`
    ${push.error && html`<${Notice} tone="bad" title="${PUSH_STATES[push.state][1]}: ${push.error}" runbook="SluicePushFailing" />`}
    <${Card} title="Push" aside=${button}>
      <${Table} rows=${[push]} rowKey=${it => it.url} columns=${[
        ['URL', it => it.url, 'cut'],
        ['Node', it => it.node, 'wide'],
        ['Open requests', it => `${number(it.open_requests)} of ${number(it.concurrency)}`, 'n'],
      ]} />
    <//>`;
}

function state(queue) {
  if (queue.error) return badge('bad', 'Error');
  if (queue.stalled_ms != null) return badge('bad', 'Stalled');
  if (queue.push) return badge(...PUSH_STATES[queue.push.state]);
  if (queue.depth == null) return badge('plain', 'Unknown');
  return queue.depth && !queue.open && !queue.waiting ? badge('warn', 'No workers') : badge('good', 'Healthy');
}

export function Queues({ query }) {
  const list = useData('api/queues');
  const queues = list.data?.queues.filter(it => [it.queue, ...it.topics].some(name => name.includes(query.search ?? ''))) ?? [];
  return html`<${Page} title="Queues" sources=${[list]}>
    <div class="toolbar"><${Search} query=${query} label="Search queue or topic" />${measured(list.data?.measured_at)}</div>
    <${Card}>
      <${Table} rows=${pageOf(queues, query)} rowKey=${it => it.queue}
        empty=${query.search ? 'No queue matches.' : 'There are no queues. A worker creates one with POST /api/queues/{queue}/receive.'}
        columns=${[
          ['Queue', it => to('queues', it.queue), 'name'],
          ['State', state, 'wide'],
          ['Topics', it => topicLinks(it.topics), 'wide cut'],
          ['Depth', it => number(it.depth), 'n'],
          ['In flight', it => number(it.open), 'n wide'],
          ['Oldest open', it => duration(it.oldest_open_ms), 'n wide'],
          ['Dead letters', it => (it.dead_letters ? badge('warn', number(it.dead_letters)) : number(it.dead_letters)), 'n'],
        ]} />
      <${Pager} total=${queues.length} query=${query} />
    <//>
  <//>`;
}

export function Queue({ name }) {
  const list = useData('api/queues');
  const queue = list.data?.queues.find(it => it.queue === name);
  const done = ({ redriven, complete }) => `${count(redriven, 'dead letter')} sent back.${complete ? '' : ' More are left: do it again.'}`;
  const redrive =
    queue &&
    html`
      <${Action} label="Send all back" question="Send the dead letters of ${name} back?" path="api/queues/${name}/redrive" done=${done}>
        <p>The workers of this queue get ${count(queue.dead_letters ?? 0, 'message')} again. Other readers of its topics do not.</p>
      <//>`;
  return html`<${Page} title=${name} parent="queues" sources=${[list]}>
    ${
      queue
        ? html`
            ${queue.error && html`<${Notice} tone="bad" title=${queue.error} runbook="SluiceQueueStalled" />`}
            ${
              queue.stalled_ms != null &&
              html`
                <${Notice} tone="bad" title="A partition has not advanced for ${duration(queue.stalled_ms)}, although workers wait." runbook="SluiceQueueStalled" />`
            }
            <${Facts} large facts=${{
              Depth: number(queue.depth),
              'In flight': number(queue.open),
              'Oldest open': duration(queue.oldest_open_ms),
              Delayed: number(queue.delayed),
              'Waiting workers': number(queue.waiting),
              'Dead letters': number(queue.dead_letters),
            }} />
            <${Facts} facts=${{ State: state(queue), Topics: topicLinks(queue.topics), 'Dead letter topic': to('topics', queue.dead_letter_topic) }} />
            ${queue.push ? html`<${Push} name=${name} push=${queue.push} />` : html`<${Workers} name=${name} />`}
            <${Card} title="Newest dead letters" aside=${redrive}>
              <${DeadLetters} name=${name} topic=${queue.dead_letter_topic} />
            <//>`
        : html`<${Notice} tone="plain" title="There is no such queue." />`
    }
  <//>`;
}
