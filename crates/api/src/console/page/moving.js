// Moves work: from a consumer group to a queue, back again, and from one node to another.

import { isTeam, link, sendOnce, unchanged, useData } from './data.js';
import { Dialog, DialogButton } from './dialog.js';
import { count, duration, position, useFields, words } from './parts.js';
import { html, useState } from './preact.js';
import { parsePosition } from './selector.js';

/** The pause between two requests of a handover, in milliseconds. After 10 s without one, the queue continues. */
const HANDOVER_PAUSE = 500;

/** The codes of the errors that can ask for a recovery. */
const RECOVERABLE = ['recovery_required', 'consumer_group_exists'];

function byPartition(positions) {
  const topics = [...Map.groupBy(positions, it => it.topic)];
  return Object.fromEntries(topics.map(([topic, own]) => [topic, Object.fromEntries(own.map(it => [it.partition, Number(it.offset)]))]));
}

export function CreateQueue(props) {
  const label = props.group ? 'Take over with a queue' : 'Create a queue';
  return html`<${DialogButton} label=${label}><${QueueForm} label=${label} ...${props} /><//>`;
}

/** Creates a queue. With `group`, it takes over that consumer group, which reads `topics`. */
function QueueForm({ label, group: takenOver, topics: itsTopics = [] }) {
  const [mayRecover, setMayRecover] = useState(false);
  const { values, field, checkbox } = useFields({ name: takenOver, group: takenOver, topics: itsTopics.join(', '), start: takenOver ? 'group' : 'earliest' });
  const { name = '', topics, order, start, group, time, offsets: lines = '', recover } = values;
  const hasOffsets = start === 'group' || start === 'time';
  const positions = hasOffsets
    ? lines
        .split('\n')
        .filter(line => line.trim())
        .map(parsePosition)
    : [];
  const isMalformed = positions.includes(null);
  const offsets = positions.length > 0 && !isMalformed ? byPartition(positions) : undefined;
  const starts = { earliest: start, latest: start, group: { group: group || name, offsets }, time: time && { timestamp: new Date(time).getTime(), offsets } };
  const body = () => ({ topics: topics.split(/[\s,]+/).filter(Boolean), order, start: starts[start], recover: recover || undefined });
  // A recovery can take the log of another cluster, so it is offered only when the node has asked for it.
  const run = (path, request) =>
    sendOnce(path, request).catch(error => {
      if (RECOVERABLE.includes(error.code)) setMayRecover(true);
      throw error;
    });
  const open = () => void location.assign(link('queues', name));
  return html`
    <${Dialog} label=${label} question="${label}?" method="PUT" path="api/queues/${encodeURIComponent(name)}"
      inputs=${{ queue: 'name', timestamp: 'time' }} body=${body} precondition=${{ 'If-None-Match': '*' }} run=${run} done=${open}
      isIncomplete=${!name || !topics || !order || !starts[start] || isMalformed}>
      <div class="fields">
        <label>Name<input ...${field('name')} autofocus /></label>
        <label>Topics<input ...${field('topics')} placeholder="orders, refunds" /></label>
        <label>Start<select ...${field('start')}>
          <option value="earliest">At the oldest record</option>
          <option value="latest">At the end</option>
          <option value="group">Where a group stopped</option>
          <option value="time">At a time</option>
        </select></label>
        ${start === 'group' && html`<label>Group<input ...${field('group')} placeholder=${name} /></label>`}
        ${start === 'time' && html`<label>Local time<input ...${field('time')} type="datetime-local" step="1" /></label>`}
      </div>
      ${hasOffsets && html`<label>Missing offsets (optional, one on each line)<textarea ...${field('offsets')} rows="2" placeholder="orders/0/17" /></label>`}
      ${isMalformed && html`<p class="error">Enter each offset as topic/partition/offset.</p>`}
      <label>Order (cannot be changed later)<select ...${field('order')}>
        <option value="" disabled>Choose…</option>
        <option value="key">By key: one at a time for each key</option>
        <option value="none">None: any order, in parallel</option>
      </select></label>
      ${start === 'group' && html`<p>Stop the group's consumers first. They process the records of each key in order: choose <em>By key</em> to keep that.</p>`}
      ${start === 'group' && group && group !== name && html`<p>Under another name, the queue works beside the group. It does not notice the group's consumers, and cannot hand back to them.</p>`}
      ${mayRecover && html`<label class="inline"><input ...${checkbox('recover')} />Recover (undo a handover, or replace a delivery log that is lost or belongs to a cluster that is gone)</label>`}
    <//>`;
}

function HandoverProgress({ progress: { unfinished, unchecked, paused, waiting_for: slowest } }) {
  if (!slowest) return html`<p class="faint" role="status">Searching ${count(unchecked, 'record')} for delayed messages…</p>`;
  const due = slowest.due_in_ms == null ? '' : `, due in ${duration(slowest.due_in_ms)}`;
  return html`
    <div role="status">
      <p><strong>Waiting for ${count(unfinished, 'message')} to finish.</strong></p>
      <p>The slowest is ${position(slowest)} (${words(slowest.state).toLowerCase()}${due}).</p>
      ${paused && html`<p class="error">The queue is paused. Resume it, so that workers can finish.</p>`}
    </div>`;
}

export const HandOver = ({ queue }) => html`<${DialogButton} danger label="Hand over"><${HandoverDialog} queue=${queue} /><//>`;

function HandoverDialog({ queue }) {
  const name = queue.queue;
  const [progress, setProgress] = useState(null);
  // A request that is cut off can still delete the queue, so the last one is always awaited.
  const run = async (path, { signal: stopped, ...request }) => {
    try {
      while (!stopped.aborted) {
        const response = await sendOnce(path, request);
        if (response.complete) return;
        if (response.dead_letters > 0) throw new Error(`Redrive or discard its ${count(response.dead_letters, 'dead letter')} first.`);
        setProgress(response);
        // An attempt can change the etag, and so can the resume that the dialog asks for.
        request.precondition = undefined;
        await new Promise(resolve => setTimeout(resolve, HANDOVER_PAUSE));
      }
      throw new Error('The handover was stopped. The queue stays, and delivers all its messages again within 10 s.');
    } finally {
      setProgress(null);
    }
  };
  return html`
    <${Dialog} danger label="Hand over" question="Hand ${name} over to Kafka consumers?" path="api/queues/${name}/hand-over"
      precondition=${unchanged(queue)} run=${run} done=${() => `The offsets are committed, and the queue is deleted. You can now start the consumers of the group ${name}.`}>
      <p>Keep the workers running. They finish the messages that a consumer would skip. Then the queue commits its offsets to the group ${name}, and is deleted.</p>
      ${progress && html`<${HandoverProgress} progress=${progress} />`}
    <//>`;
}

export function MoveQueue({ queue }) {
  const nodes = useData(isTeam() ? null : 'api/cluster', 10000).data?.nodes ?? [];
  const targets = nodes.filter(node => node.state === 'alive' && node.name !== queue.node).map(node => node.name);
  return targets.length > 0 && html`<${DialogButton} label="Move"><${MoveForm} name=${queue.queue} targets=${targets} /><//>`;
}

function MoveForm({ name, targets }) {
  const { values, field } = useFields({ node: targets[0] });
  return html`
    <${Dialog} label="Move" question="Move ${name} to another node?" path="api/queues/${name}/move" body=${() => values}>
      <label>Node<select ...${field('node')}>${targets.map(node => html`<option value=${node}>${node}</option>`)}</select></label>
      <p>Requests wait while that node opens the queue. Workers keep their messages.</p>
    <//>`;
}
