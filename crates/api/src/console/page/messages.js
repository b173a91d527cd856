// Lists the messages of a queue, and cancels those that a selector matches.

import { Dialog, DialogButton } from './dialog.js';
import { keyOf, MessageActions, stateBadge } from './message.js';
import { ago, Card, Chip, count, messageLink, number, position, Search, Table, text, words } from './parts.js';
import { html, useState } from './preact.js';
import { storedKey } from './record.js';
import {
  Conditions,
  Filters,
  isEmpty,
  Preview,
  parsePosition,
  SEARCH_INTERVAL,
  SearchPager,
  selectorOf,
  sendPages,
  undecodable,
  useSearch,
} from './selector.js';

const STATES = ['waiting', 'blocked', 'delayed', 'in_flight', 'retrying', 'dead', 'acknowledged', 'cancelled', 'discarded'];
const CANCELLABLE = ['waiting', 'delayed', 'retrying'];

const inFlight = ({ in_flight }) => (in_flight ? ` ${count(in_flight, 'message')} in flight cannot be cancelled.` : '');

const cancelPreview = response => html`
  <p><strong>${!response.complete && 'At least '}${count(response.cancelled, 'message')} will be cancelled.</strong>${inFlight(response)}</p>
  ${response.undecodable_keys > 0 && html`<p class="error">${undecodable(response.undecodable_keys)}</p>`}`;

/** Describes the response to a cancel. Unless it is complete, that is an error. */
function cancelled(response, preview) {
  // After a lost response, the same request finds its own work.
  const { already_cancelled: earlier = 0 } = response;
  const missed = preview.cancelled - response.cancelled - earlier;
  const before = earlier > 0 ? ` ${count(earlier, 'message')} had already been cancelled.` : '';
  const late = response.complete && missed > 0 ? ` ${number(missed)} of the ${number(preview.cancelled)} in the preview had been delivered or had ended.` : '';
  const result = `${count(response.cancelled, 'message')} cancelled.${before}${late}${inFlight(response)}`;
  if (response.complete) return result;
  throw new Error(`${result} ${undecodable(response.undecodable_keys) || 'More may be left, so try again in a moment.'}`);
}

function CancelSelected({ name, selector }) {
  const [preview, setPreview] = useState(null);
  const path = `api/queues/${name}/cancel`;
  const body = { ...selector, all: true };
  return html`
    <${Dialog} danger label="Cancel these messages" question="Cancel these messages of ${name}?" path=${path} body=${() => ({ ...body, bound: preview?.bound })}
      run=${sendPages} done=${response => cancelled(response, preview)} isIncomplete=${!preview}>
      <${Conditions} selector=${selector} />
      <p>Unfinished messages that match will not be delivered, and do not become dead letters. Those that match only after this count stay.</p>
      <${Preview} path=${path} body=${body} show=${cancelPreview} hasEffect=${response => response.cancelled > 0 || !response.complete} setPreview=${setPreview} />
    <//>`;
}

export function Messages({ queue, query }) {
  const name = queue.queue;
  const selector = { ...selectorOf(query), state: query.state };
  const selected = query.position ? parsePosition(query.position) : selector;
  const isInMemory = query.state === 'in_flight' && isEmpty(selectorOf(query));
  const search = useSearch(selected && `api/queues/${name}/messages`, { ...selected, after: query.after }, 'messages', isInMemory ? 3000 : SEARCH_INTERVAL);
  const canCancel = !query.position && !isEmpty(selector) && (!query.state || CANCELLABLE.includes(query.state));
  const mayHaveUnfinished = search.data?.isIncomplete || search.data?.entries.some(message => message.actions.includes('cancel'));
  const cancel = html`<${DialogButton} danger label="Cancel these messages"><${CancelSelected} name=${name} selector=${selector} /><//>`;
  const columns = [
    ['Message', message => [messageLink(name, message), message.timestamp != null && html`<p class="faint">Written ${ago(message.timestamp)}</p>`]],
    ['Key', message => keyOf(name, message), 'cut'],
    queue.tenant_header && ['Tenant', message => storedKey(message.tenant), 'wide cut'],
    ['State', stateBadge],
    ['Attempts', message => number(message.delivery_count), 'n wide'],
    ['Worker', message => text(message.worker), 'wide cut'],
    ['Last error', message => text(message.reason), 'wide cut'],
    ['', message => html`<${MessageActions} name=${name} message=${message} />`, 'n wide'],
  ];
  return html`
    <${Filters} queue=${queue} query=${query} clears=${['position']}>
      <${Search} query=${query} name="position" label="Position" example="orders/0/17" clears=${Object.keys(selector)} />
    <//>
    <div class="toolbar">
      ${STATES.map(state => html`<${Chip} query=${query} name="state" value=${state} clears=${['position']}>${words(state)}<//>`)}
      ${canCancel && mayHaveUnfinished && html`<div class="actions">${cancel}</div>`}
    </div>
    <${Card}>
      <${Table} source=${selected && search} rows=${search.data?.entries ?? []} rowKey=${message => `${position(message)} ${message.timestamp}`} columns=${columns.filter(Boolean)}
        empty=${selected ? 'No message was found.' : 'Enter a position as topic/partition/offset, such as orders/0/17.'} />
      <${SearchPager} search=${search} query=${query} />
    <//>`;
}
