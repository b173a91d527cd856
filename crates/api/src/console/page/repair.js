// Resets the offsets of a group: past the record at which it is stuck, or to an offset or a time.

import { Alerts, useAlerts } from './alerts.js';
import { link, useData, withQuery } from './data.js';
import { Dialog, DialogButton, FormError } from './dialog.js';
import { Card, count, Facts, Notice, number, Page, Table, to, useFields } from './parts.js';
import { html, useLayoutEffect, useState } from './preact.js';
import { fromOffset, heldBack, Records, topicPath, useRecords } from './topics.js';

const MAX_RECORDS = 50;

const groupPath = group => `api/groups/${encodeURIComponent(group)}`;
const sum = (resets, field) => resets.reduce((all, it) => all + it[field], 0);
const byPartition = (resets, field) => ({ [resets[0].topic]: Object.fromEntries(resets.map(it => [it.partition, it[field]])) });
const effect = resets => `${count(sum(resets, 'skipped'), 'record')} skipped, ${number(sum(resets, 'repeated'))} repeated`;

const nextRecord = (group, { topic, partition }, label) => html`<a href=${link('groups', group, { topic, partition: String(partition) })}>${label}</a>`;

/** The column with a link to the first record that a group has not committed. */
export const nextRecordColumn = group => ['', it => it.lag_records !== 0 && nextRecord(group, it, 'Next record'), 'n'];

/** Returns the sentence of an alert or a diagnosis, and a link to the record that it blames. */
export const sentence = ({ detail, failed_record }, group) => [detail, failed_record && [' ', nextRecord(group, failed_record, 'Show the record')]];

/** Describes the response to a reset. Unless the reset is complete, that is an error. */
function outcome({ complete, error, partitions }) {
  if (complete) return `The offsets are reset: ${effect(partitions)}.`;
  const results = {
    reset: 'Reset',
    outdated: 'Left as they are, because the group has moved on',
    not_reset: 'Not reset',
    unknown: 'May have been reset, so check the offsets before you try again',
  };
  const lists = Object.entries(results).map(([result, label]) => {
    const numbers = partitions.filter(it => it.result === result).map(it => it.partition);
    return numbers.length > 0 && `${label}: partition ${numbers.join(', ')}.`;
  });
  throw new Error([...lists, error].filter(Boolean).join(' '));
}

/** Shows what a reset would do, and reports these resets. Its `key` must change with its `path`. */
function Preview({ path, report }) {
  const { data, error } = useData(path);
  const resets = error ? null : data?.partitions;
  useLayoutEffect(() => {
    report(resets);
    return () => report(null);
  }, [resets]);
  if (error) return html`<${FormError} error=${error} />`;
  if (!resets) return html`<p class="faint">Loading the preview…</p>`;
  return html`
    <div class="card preview">
      <${Table} rows=${resets} columns=${[
        ['Partition', it => it.partition],
        ['From', it => number(it.from), 'n'],
        ['To', it => number(it.to), 'n'],
        ['Skipped', it => number(it.skipped || null), 'n'],
        ['Repeated', it => number(it.repeated || null), 'n'],
      ]} />
    </div>
    <p><strong>${effect(resets)}.</strong> These counts are based on the committed offsets. Uncommitted records at or after the new offset will also be delivered again.</p>
    <p>Clients may still finish the records that they hold, but cannot commit them.</p>`;
}

/** Sends the offsets that the preview has shown. With `isSkip`, only forwards, and only from where the group was. */
function Reset({ group, query, isSkip, children, ...action }) {
  const [resets, report] = useState(null);
  const path = `${groupPath(group)}/reset-offsets`;
  const preview = query && withQuery(path, query);
  const body = () => resets && { offsets: byPartition(resets, 'to'), from: isSkip ? byPartition(resets, 'from') : undefined };
  return html`
    <${Dialog} ...${action} path=${path} body=${body} done=${outcome} isIncomplete=${!resets || (isSkip && !resets[0].skipped)}>
      ${children}
      ${preview && html`<${Preview} key=${preview} path=${preview} report=${report} />`}
    <//>`;
}

export const ResetOffsets = props => html`<${DialogButton} label="Reset offsets"><${ResetForm} ...${props} /><//>`;

function ResetForm({ group, topics }) {
  const { values, field } = useFields({ kind: 'time' });
  const { topic = topics[0], partition, kind, time, offset } = values;
  const target = kind === 'offset' ? { offset } : { to: kind === 'time' ? time && new Date(time).toJSON() : kind };
  return html`
    <${Reset} group=${group} query=${topic && (target.offset || target.to) && { topic, partition, ...target }} label="Reset offsets" question="Reset the offsets of ${group}?"
      inputs=${{ to: 'time' }}>
      <div class="fields">
        <label>Topic<select ...${field('topic')} value=${topic}>${topics.map(it => html`<option value=${it}>${it}</option>`)}</select></label>
        <label>Partition<input ...${field('partition')} inputmode="numeric" placeholder="All" /></label>
        <label>To<select ...${field('kind')}>
          <option value="time">A time</option>
          <option value="offset">An offset</option>
          <option value="earliest">The oldest record</option>
          <option value="latest">The end</option>
        </select></label>
        ${kind === 'time' && html`<label>Local time<input ...${field('time')} type="datetime-local" step="1" /></label>`}
        ${kind === 'offset' && html`<label>Offset<input ...${field('offset')} inputmode="numeric" /></label>`}
      </div>
    <//>`;
}

/** The first records of a partition that a group has not committed. Only the very first can be skipped, so that no other is dropped with it. */
export function NextRecords({ name, query: { topic, partition } }) {
  const group = useData(groupPath(name));
  const at = group.data?.partitions.find(it => it.topic === topic && String(it.partition) === partition);
  const log = useData(topicPath(topic), 5000).data?.partitions.find(it => String(it.partition) === partition);
  const alerts = useAlerts({ group_id: name });
  const blamed = alerts.data?.alerts.find(it => it.failed_record)?.failed_record;
  const isHere = it => it?.topic === topic && String(it.partition) === partition;
  const isBlamed = record => isHere(blamed) && record.offset === blamed.offset;
  const start = at?.committed ?? 0;
  const read = useRecords(at ? [{ path: fromOffset(topic, partition, start), max: MAX_RECORDS }] : [], Math.min(log?.end_offset ?? 0, start + MAX_RECORDS));
  const records = (read.data ?? []).filter(it => it.offset >= start);
  const none = heldBack(log) || (at?.lag_records === 0 ? 'The group has committed all records.' : 'No record after the committed offset can be read.');
  const skip = record =>
    record === records[0] &&
    (!blamed || isBlamed(record)) &&
    html`
      <${DialogButton} danger label="Skip">
        <${Reset} danger isSkip group=${name} query=${{ topic, partition, offset: String(record.offset + 1) }}
          label="Skip" question="Skip the record at offset ${record.offset}?">
          ${!blamed && html`<p><strong>No client has reported that it fails on this record.</strong></p>`}
          <p>The group ${name} will continue with the next record. This one stays in ${topic} for other groups.</p>
        <//>
      <//>`;
  return html`<${Page} title=${name} parent="groups" sources=${[group]} actions=${html`<${ResetOffsets} group=${name} topics=${[topic]} />`}>
    <${Alerts} source=${alerts} />
    ${
      isHere(blamed) &&
      records[0]?.offset < blamed.offset &&
      html`<${Notice} tone="warn" title="The records before offset ${blamed.offset} are not committed.">
        Skipping it would drop them too. Have the client commit them first.
      <//>`
    }
    <${Facts} facts=${{ Group: to('groups', name), Partition: [to('topics', topic), ` / ${partition}`], 'Committed offset': number(at?.committed) }} />
    <${Card} title="Next records">
      <${Records} records=${records} actions=${skip} note=${record => isBlamed(record) && 'Fails'} isFirstOpen
        empty=${at ? (read.error?.message ?? (read.isDone ? none : 'Reading…')) : 'The group does not read this partition.'} />
    <//>
  <//>`;
}
