// Previews, starts, follows and stops the replays of a queue.

import { send, useData } from './data.js';
import { Action, ago, badge, Card, count, dateTime, Notice, number, Table, text, useFields, words } from './parts.js';
import { html, useLayoutEffect, useState } from './preact.js';

/** How often a preview is counted again, in milliseconds. */
const PREVIEW_INTERVAL = 60000;

const TONES = { running: 'info', stopping: 'warn', stopped: 'plain', finished: 'good' };

const range = ({ from, until }) => `from ${from == null ? 'the oldest record' : dateTime(from)} until ${until == null ? 'the end' : dateTime(until)}`;
const done = ({ records, remaining }) => Math.max(0, records - remaining);

/** Stopping ends the remaining messages, so they can no longer be told from those that were replayed. */
function progress(replay) {
  const records = count(replay.records, 'record');
  return replay.state.startsWith('stop') ? `Up to ${records}` : `${number(done(replay))} of ${records}`;
}

/** Shows what a replay would do, and reports whether it can start. Its `key` must change with its `request`. */
function Preview({ path, request, report }) {
  const dryRun = async () => (await send(path, { method: 'POST', body: { ...request, dry_run: true } })).json();
  const { data, error } = useData(path, PREVIEW_INTERVAL, dryRun);
  const canStart = Boolean(data && !error && !data.repeated && (data.matching ?? data.records));
  useLayoutEffect(() => {
    report(canStart);
    return () => report(false);
  }, [canStart]);
  if (error) return html`<p class="error" role="alert">${error.message}</p>`;
  if (!data) return html`<p class="faint">Asking Kafka…</p>`;
  if (data.repeated) return html`<p>This replay was started ${ago(data.started_at)}, and is ${data.state}. To replay the range again, give it a new name.</p>`;
  const messages = data.matching == null ? `At most ${count(data.records, 'message')}` : count(data.matching, 'message');
  const deleted = data.partitions.filter(it => it.deleted_before != null).map(it => `${it.topic} / ${it.partition} / ${it.deleted_before}`);
  return html`
    <p>
      <strong>${messages} will be delivered again.</strong>
      ${data.left_out > 0 && ` Left out, because they are not finished yet: ${number(data.left_out)}.`}
    </p>
    ${deleted.length > 0 && html`<p class="error">Kafka has deleted the records before ${deleted.join(', ')}.</p>`}`;
}

export function StartReplay({ name }) {
  const { values, field, checkbox } = useFields({});
  const [canStart, report] = useState(false);
  const path = `api/queues/${name}/replay`;
  const request = values.from && {
    from: new Date(values.from).getTime(),
    until: values.until ? new Date(values.until).getTime() : 'latest',
    key: values.key || undefined,
    id: values.id || undefined,
    include_delayed: values.include_delayed,
  };
  return html`
    <${Action} label="Replay" question="Replay records to ${name}?" path=${path} body=${() => request} isIncomplete=${!canStart}>
      <p>Only this queue gets them again, beside its other messages.</p>
      <div class="fields">
        <label>From (local time)<input ...${field('from')} type="datetime-local" step="1" /></label>
        <label>Until (or the end)<input ...${field('until')} type="datetime-local" step="1" /></label>
        <label>Key<input ...${field('key')} placeholder="All" /></label>
        <label>Name<input ...${field('id')} placeholder="Optional" /></label>
      </div>
      <label class="inline"><input ...${checkbox('include_delayed')} />Also records that had a delay, even cancelled ones</label>
      ${request && html`<${Preview} key=${JSON.stringify(request)} path=${path} request=${request} report=${report} />`}
    <//>`;
}

export function RunningReplay({ name }) {
  const replay = useData(`api/queues/${name}/replays`).data?.replays.find(it => ['running', 'stopping'].includes(it.state));
  const stop =
    replay &&
    html`
      <${Action} danger label="Stop replay" question="Stop the replay ${replay.id}?" method="DELETE" path="api/queues/${name}/replays/${replay.id}">
        <p>Its remaining messages are not delivered again. Workers can finish those that they have.</p>
      <//>`;
  return (
    replay &&
    html`
      <${Notice} tone="plain" title="${replay.state === 'running' ? 'Replaying' : 'Stopping the replay'}: ${progress(replay)}" action=${stop}>
        The records ${range(replay)}${replay.key != null && `, with the key ${replay.key}`}.
        <progress max=${replay.records} value=${done(replay)} />
      <//>`
  );
}

export function Replays({ queue }) {
  const { data, error } = useData(`api/queues/${queue.queue}/replays`);
  return html`
    <${Card}>
      <${Table} rows=${data?.replays ?? []} rowKey=${it => it.id} empty=${error?.message ?? (data ? 'Nothing was replayed.' : 'Asking the queue…')}
        columns=${[
          ['Replay', it => it.id, 'name'],
          ['State', it => badge(TONES[it.state], words(it.state))],
          ['Progress', progress, 'n'],
          ['Range', it => words(range(it)), 'wide prose'],
          ['Key', it => text(it.key), 'wide cut'],
          ['Started', it => ago(it.started_at), 'n wide'],
        ]} />
    <//>`;
}
