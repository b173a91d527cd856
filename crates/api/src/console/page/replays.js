// Previews, starts, follows and stops the replays of a queue.

import { useData } from './data.js';
import { Action, Dialog, DialogButton } from './dialog.js';
import { ago, badge, Card, count, dateTime, Notice, number, position, Table, text, useFields, words } from './parts.js';
import { html, useState } from './preact.js';
import { Preview } from './selector.js';

const TONES = { running: 'info', stopping: 'warn', stopped: 'plain', incomplete: 'bad', finished: 'good' };

const range = ({ from, until }) => `from ${from == null ? 'the oldest record' : dateTime(from)} until ${until == null ? 'the end' : dateTime(until)}`;

/** An offset that is not searched yet may have no selected record, so only an upper limit is known, and no percentage. */
const left = ({ remaining_offsets: offsets }) => (offsets ? `Up to ${count(offsets, 'message')}` : null);

const started = ({ id, repeated }) => (repeated ? `The replay ${id} was already started. Nothing was changed.` : `The replay ${id} has started.`);

function conditions({ key, key_base64, tenant, position: at, until_offset }) {
  const positions = at && (until_offset == null ? position(at) : `${position(at)} until ${until_offset}`);
  const all = [key != null && `key ${key}`, key_base64 && `key ${key_base64} (base64)`, tenant != null && `tenant ${tenant}`, positions];
  return all.filter(Boolean).join(', ') || null;
}

function describePreview(replay) {
  if (replay.repeated) return html`<p>This replay was started ${ago(replay.started_at)}, and is ${replay.state}. To run it again, give it a new name.</p>`;
  const deleted = replay.partitions.filter(log => log.deleted_before != null).map(log => position({ ...log, offset: log.deleted_before }));
  return html`
    <p>
      <strong>${count(replay.matching, 'message')} written in this period will be delivered again.</strong>
      ${replay.unknown > 0 && ` The queue has no record of having run ${number(replay.unknown)} of them.`}
      ${replay.left_out > 0 && ` This leaves out ${count(replay.left_out, 'message')}, such as unfinished, dead or cancelled ones, even if they end before you confirm.`}
    </p>
    ${replay.undecodable_keys > 0 && html`<p class="error">It may miss ${count(replay.undecodable_keys, 'message')} whose key cannot be decoded.</p>`}
    ${deleted.length > 0 && html`<p class="error">Kafka has deleted the records before ${deleted.join(', ')}.</p>`}`;
}

export const StartReplay = ({ queue }) => html`<${DialogButton} label="Replay"><${ReplayForm} queue=${queue} /><//>`;

function ReplayForm({ queue }) {
  const { values, field, checkbox } = useFields({});
  const [preview, setPreview] = useState(null);
  const path = `api/queues/${queue.queue}/replay`;
  const request = values.from && {
    from: new Date(values.from).getTime(),
    until: values.until ? new Date(values.until).getTime() : undefined,
    key: values.key || undefined,
    tenant: values.tenant || undefined,
    id: values.id || undefined,
    include_delayed: values.include_delayed,
    include_cancelled: values.include_cancelled,
  };
  return html`
    <${Dialog} label="Replay" question="Replay records to ${queue.queue}?" path=${path} body=${() => ({ ...request, bound: preview?.bound })}
      done=${started} isIncomplete=${!preview}>
      <p>
        <strong>These are the times at which the records were written, not processed.</strong>
        ${' '}To repeat the work of a bad deploy, start early enough to include the messages that were waiting when it began.
      </p>
      <div class="fields">
        <label>Written from (local time)<input ...${field('from')} type="datetime-local" step="1" /></label>
        <label>Until (optional)<input ...${field('until')} type="datetime-local" step="1" /></label>
        <label>Key<input ...${field('key')} placeholder="All" /></label>
        ${queue.tenant_header && html`<label>Tenant<input ...${field('tenant')} placeholder="All" /></label>`}
        <label>Name<input ...${field('id')} placeholder="Optional" /></label>
      </div>
      <label class="inline"><input ...${checkbox('include_delayed')} />Include records that had a delay</label>
      <label class="inline"><input ...${checkbox('include_cancelled')} />Include cancelled and discarded messages</label>
      ${request && html`<${Preview} path=${path} body=${request} show=${describePreview} hasEffect=${replay => !replay.repeated && replay.matching > 0} setPreview=${setPreview} />`}
    <//>`;
}

export function RunningReplay({ name }) {
  const replay = useData(`api/queues/${name}/replays`).data?.replays.find(it => ['running', 'stopping'].includes(it.state));
  const stop =
    replay &&
    html`
      <${Action} danger label="Stop replay" question="Stop the replay ${replay.id}?" method="DELETE" path="api/queues/${name}/replays/${replay.id}">
        <p>Its remaining messages will not be replayed. Those in flight can still finish.</p>
      <//>`;
  return (
    replay &&
    html`
      <${Notice} tone="plain" title=${replay.state === 'running' ? `Replaying: up to ${count(replay.remaining_offsets, 'message')} left` : 'Stopping the replay'} action=${stop}>
        Records written ${range(replay)}${conditions(replay) && ` (${conditions(replay)})`}.
        ${replay.deleted_offsets > 0 && html` <span class="error">It has missed up to ${count(replay.deleted_offsets, 'message')} that Kafka has deleted, or whose key cannot be decoded.</span>`}
      <//>`
  );
}

export function Replays({ queue }) {
  const list = useData(`api/queues/${queue.queue}/replays`);
  return html`
    <${Card}>
      <${Table} source=${list} rows=${list.data?.replays} rowKey=${it => it.id} empty="No replays yet."
        columns=${[
          ['Replay', it => it.id, 'name'],
          ['State', it => badge(TONES[it.state], words(it.state))],
          ['Left', replay => text(left(replay)), 'n'],
          ['Missed', replay => (replay.deleted_offsets ? badge('bad', `Up to ${number(replay.deleted_offsets)}`) : '0'), 'n'],
          ['Records written', it => words(range(it)), 'wide prose'],
          ['Filter', replay => text(conditions(replay)), 'wide cut'],
          ['Started', it => ago(it.started_at), 'n wide'],
        ]} />
    <//>`;
}
