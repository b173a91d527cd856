// One message of a queue: its page, its state, and what can be done with it.

import { get, link, sendOnce, withQuery } from './data.js';
import { Action } from './dialog.js';
import { badge, Card, dateTime, due, duration, Facts, Notice, number, Page, position, recordLink, text, to, words } from './parts.js';
import { html } from './preact.js';
import { AS_STORED } from './reading.js';
import { RecordDetails, storedKey } from './record.js';
import { parsePosition, SEARCH_INTERVAL, useSearch } from './selector.js';

/** Only a message that a worker is known to have acknowledged is green. */
const STATES = {
  waiting: { tone: 'plain', meaning: 'It is waiting for a worker.' },
  blocked: { tone: 'plain', meaning: 'It is waiting for an earlier message with the same key.' },
  delayed: { tone: 'info', meaning: 'It is not due yet.' },
  in_flight: { tone: 'info', meaning: 'A worker is processing it.' },
  retrying: { tone: 'warn', meaning: 'Its last attempt failed, and it will be delivered again.' },
  dead: { tone: 'bad', meaning: 'It is a dead letter. Redrive it to try again, or discard it.' },
  acknowledged: { tone: 'good', meaning: 'A worker processed it successfully.' },
  cancelled: { tone: 'plain', meaning: 'It was cancelled before a worker acknowledged it.' },
  discarded: { tone: 'plain', meaning: 'It became a dead letter, which was discarded.' },
  lost: { tone: 'bad', meaning: 'Kafka deleted it before a worker acknowledged it.' },
  ended: { tone: 'plain', meaning: 'The queue will not deliver it, and has no record of whether a worker processed it.' },
};

export function stateBadge({ state, in_flight_ms, due_at, replay }) {
  const { tone, meaning } = STATES[state];
  const time = in_flight_ms != null ? `for ${duration(in_flight_ms)}` : due_at != null && due(due_at);
  return html`<span title=${meaning}>${badge(tone, words(state))}</span> <span class="faint">${time}${replay && ' replayed'}</span>`;
}

/** A binary key cannot be typed, so it links to its messages. */
export const keyOf = (queue, { key, key_base64 }) =>
  key_base64 ? html`<a href=${link('queues', queue, { tab: 'messages', key_base64 })}>${key_base64} (base64)</a>` : storedKey(key);

const ACTIONS = {
  run: { label: 'Run now', path: 'messages/run', effect: 'It becomes due immediately.', result: 'The message is due now.' },
  take_back: {
    label: 'Take back',
    path: 'messages/take-back',
    effect: 'It becomes ready for another delivery. Its worker may still be running, and can acknowledge it until then.',
    result: 'The message is taken back.',
    takesDelivery: true,
  },
  reject: {
    label: 'Reject',
    path: 'messages/reject',
    effect: 'It becomes a dead letter, which you can redrive later.',
    result: 'The message is a dead letter.',
    takesDelivery: true,
    danger: true,
  },
  cancel: {
    label: 'Cancel message',
    path: 'cancel',
    effect: 'It will not be delivered, and does not become a dead letter.',
    result: 'The message is cancelled.',
    danger: true,
  },
  redrive: { label: 'Redrive', path: 'redrive', effect: 'It will be delivered to the workers again.', result: 'The message is redriven.' },
  discard: {
    label: 'Discard',
    path: 'discard',
    effect: 'It can no longer be redriven. Its record stays in the dead-letter topic.',
    result: 'The dead letter is discarded.',
    danger: true,
  },
};

/** Says why an action was not applied. The response to a redrive or a discard has no `state`. */
function obstacle(action, state) {
  if (state === 'in_flight' && ACTIONS[action].takesDelivery) return 'The message has since been delivered to a worker.';
  if (state === 'ended') return 'The message had already ended. Its page shows how.';
  return state
    ? `The state of the message is now: ${words(state)}.`
    : 'This dead letter was already redriven or discarded. The message may have failed again since.';
}

/** Throws if the message has changed, so that the action no longer fits. */
function checkApplied(action, { applied, state, result, redriven, discarded }) {
  if (applied || result === 'cancelled' || redriven || discarded) return;
  throw new Error(`Nothing was changed. ${obstacle(action, state ?? result)}`);
}

/** A cancel does not say how a message had ended. After a lost response, it was this user's own cancel. */
async function cancelAndLookUp(name, path, request) {
  const response = await sendOnce(path, request);
  if (response.result !== 'ended') return response;
  const { topic, partition, offset, timestamp } = request.body;
  const found = await get(withQuery(`api/queues/${name}/messages`, { topic, partition, offset, timestamp })).catch(() => null);
  return { ...response, wasCancelled: found?.messages[0]?.state === 'cancelled' };
}

/** The buttons for the `actions` of a message in the queue `name`. */
export function MessageActions({ name, message }) {
  const { topic, partition, offset, timestamp, delivery, dead_at: deadAt } = message;
  return message.actions.map(action => {
    const { label, path, effect, result, takesDelivery, danger } = ACTIONS[action];
    // The node leaves a later delivery and a later dead letter alone.
    const body = ({ reason }) => ({
      topic,
      partition,
      offset,
      timestamp: timestamp ?? undefined,
      delivery: (takesDelivery && delivery) || undefined,
      dead_before: deadAt ? deadAt + 1 : undefined,
      reason: reason || undefined,
    });
    const run = action === 'cancel' ? (path, request) => cancelAndLookUp(name, path, request) : sendOnce;
    const done = response => {
      if (response.wasCancelled) return 'The message had already been cancelled.';
      checkApplied(action, response);
      return result;
    };
    return html`
      <${Action} key=${action} label=${label} danger=${danger} question="${label}: ${position(message)}?" path="api/queues/${name}/${path}"
        body=${body} run=${run} done=${done}>
        <p>${effect}</p>
        ${action === 'reject' && html`<label>Reason<input name="reason" maxlength="500" autofocus /></label>`}
      <//>`;
  });
}

const Payload = ({ record }) => html`
  <${Card} title="Record">
    ${record ? html`<${RecordDetails} record=${record} />` : html`<p class="empty">The record cannot be read. Kafka may have deleted it.</p>`}
  <//>`;

function Details({ name, message }) {
  const { tone, meaning } = STATES[message.state];
  const actions = html`<span class="actions"><${MessageActions} name=${name} message=${message} /></span>`;
  return html`
    <${Notice} tone=${tone === 'info' ? 'plain' : tone} title=${words(message.state)} action=${actions}>${meaning}<//>
    <${Facts} facts=${{
      Queue: to('queues', name),
      Key: keyOf(name, message),
      Attempts: number(message.delivery_count),
      Record: recordLink(message, position(message)),
      Written: text(message.timestamp && dateTime(message.timestamp)),
      'Last worker': text(message.worker),
      ...(message.tenant != null && { Tenant: storedKey(message.tenant) }),
      ...(message.due_at != null && { Due: dateTime(message.due_at) }),
      ...(message.in_flight_ms != null && { 'In flight for': duration(message.in_flight_ms) }),
      ...(message.replay && { Replay: message.replay }),
      ...(message.dead_letter && { 'Dead letter': recordLink(message.dead_letter, position(message.dead_letter)) }),
    }} />
    ${message.reason && html`<${Card} title="Last error"><pre>${message.reason}</pre><//>`}
    <${Payload} record=${message.record} />`;
}

export function Message({ name, query }) {
  const selector = parsePosition(query.message);
  const search = useSearch(selector && `api/queues/${name}/messages`, { ...selector, timestamp: query.timestamp, ...AS_STORED }, 'messages', SEARCH_INTERVAL);
  if (!selector) return html`<${Notice} tone="plain" title="Enter a position as topic/partition/offset, such as orders/0/17." />`;
  const { entries = [], isIncomplete } = search.data ?? {};
  const missing = isIncomplete ? 'The search is incomplete. Look up this position under Messages to continue it.' : 'There is no message at this position.';
  return html`<${Page} title=${position(selector)} parent="queues" within=${name} sources=${[search]}>
    ${entries.length === 0 && html`<${Notice} tone="plain" title=${missing} />`}
    ${entries.length > 1 && html`<${Notice} tone="warn" title="Several messages have this position.">This happens when a topic is deleted and created again.<//>`}
    ${entries.map(message => html`<${Details} key=${message.timestamp} name=${name} message=${message} />`)}
  <//>`;
}
