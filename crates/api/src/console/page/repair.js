// Resets the offsets of a group: past the record at which it is stuck, or to an offset or a time.

import { Alerts, useAlerts } from './alerts.js';
import { get, link, useData, withQuery } from './data.js';
import { Action, Dialog, DialogButton, FormError } from './dialog.js';
import { Card, count, Facts, Notice, number, Page, Table, to, useFields, words } from './parts.js';
import { html, useLayoutEffect, useState } from './preact.js';
import { topicPath, usePage } from './reading.js';
import { Records } from './record.js';
import { heldBack } from './topics.js';

const MAX_RECORDS = 50;

const groupPath = group => `api/groups/${encodeURIComponent(group)}`;
const resetPath = group => `${groupPath(group)}/reset-offsets`;
const sum = (resets, field) => resets.reduce((all, it) => all + it[field], 0);
const byPartition = (resets, offset) => ({ [resets[0].topic]: Object.fromEntries(resets.map(it => [it.partition, offset(it)])) });

/** The node counts offsets. Transaction markers and compacted records have one too, so these are upper limits. */
function effect(resets) {
  const limit = field => (sum(resets, field) ? `up to ${count(sum(resets, field), 'record')}` : 'no records');
  return `${limit('skipped')} skipped, ${limit('repeated')} repeated`;
}

const nextRecord = (group, { topic, partition }, label) => html`<a href=${link('groups', group, { topic, partition: String(partition) })}>${label}</a>`;

/** The column with a link to the first record that a group has not committed. */
export const nextRecordColumn = group => ['', it => it.lag_records !== 0 && nextRecord(group, it, 'Next record'), 'n'];

/** Returns the sentence of an alert or a diagnosis, and a link to the record that it blames. */
export const sentence = ({ detail, failed_record }, group) => [detail, failed_record && [' ', nextRecord(group, failed_record, 'Show the record')]];

function outcome(response) {
  checkComplete(response);
  return `The offsets are reset: ${effect(response.partitions)}.`;
}

/** Throws unless all partitions are reset. */
function checkComplete({ complete, error, partitions }) {
  if (complete) return;
  const results = {
    reset: 'Reset',
    outdated: 'Left as they are, because the group’s offset has changed',
    not_reset: 'Not reset',
    unknown: 'May have been reset, so check the offsets before you try again',
  };
  const lists = Object.entries(results).map(([result, label]) => {
    const numbers = partitions.filter(it => it.result === result).map(it => it.partition);
    return numbers.length > 0 && `${label}: partition ${numbers.join(', ')}.`;
  });
  throw new Error([...lists, error].filter(Boolean).join(' '));
}

const PlannedResets = ({ resets }) => html`
  <div class="card preview">
    <${Table} rows=${resets} columns=${[
      ['Partition', it => it.partition],
      ['From', it => number(it.from), 'n wide'],
      ['To', it => number(it.to), 'n'],
      ['Skipped', it => number(it.skipped || null), 'n'],
      ['Repeated', it => number(it.repeated || null), 'n'],
    ]} />
  </div>
  <p>
    <strong>${words(effect(resets))} if the group stays at its committed offsets.</strong>
    ${' '}If it reads on, no more are skipped, but all that it has read from the new offsets on is repeated, committed or not.
  </p>
  <p>Clients may still finish the records that they hold, but cannot commit them.</p>`;

/** Shows what a reset would do, and reports these resets. They change only with `path`, or when the user asks. */
function Preview({ path, report }) {
  const [{ resets, error }, setState] = useState({});
  const [refreshes, setRefreshes] = useState(0);
  useLayoutEffect(() => {
    let isOver = false;
    const show = state => {
      if (isOver) return;
      setState(state);
      report(state.resets);
    };
    show({});
    get(path).then(
      ({ partitions }) => show({ resets: partitions }),
      error => show({ error }),
    );
    return () => {
      isOver = true;
      report(null);
    };
  }, [path, refreshes]);
  if (!resets && !error) return html`<p class="faint">Loading the preview…</p>`;
  return html`
    ${error ? html`<${FormError} error=${error} />` : html`<${PlannedResets} resets=${resets} />`}
    <p><button type="button" class="link" onClick=${() => setRefreshes(refreshes + 1)}>Refresh the preview</button></p>`;
}

export const ResetOffsets = props => html`<${DialogButton} label="Reset offsets"><${ResetForm} ...${props} /><//>`;

/** Sends the offsets that the preview has shown, and skips no more records than it has counted. */
function ResetForm({ group, topics }) {
  const [resets, report] = useState(null);
  const { values, field } = useFields({ kind: 'time' });
  const { topic = topics[0], partition, kind, time, offset } = values;
  const target = kind === 'offset' ? { offset } : { to: kind === 'time' ? time && new Date(time).toJSON() : kind };
  const preview = topic && (target.offset || target.to) && withQuery(resetPath(group), { topic, partition, ...target });
  const body = () => resets && { offsets: byPartition(resets, it => it.to), min_from: byPartition(resets, it => Math.min(it.from, it.to)) };
  return html`
    <${Dialog} label="Reset offsets" question="Reset the offsets of ${group}?" path=${resetPath(group)} body=${body} done=${outcome}
      isIncomplete=${!resets} inputs=${{ to: 'time' }}>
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
      ${preview && html`<${Preview} key=${preview} path=${preview} report=${report} />`}
    <//>`;
}

/** Skips the record at `offset`, only if the group is still at `from`. No other record is between the two. */
function Skip({ group, topic, partition, from, offset, isBlamed }) {
  const body = () => ({ from: { [topic]: { [partition]: from } }, offsets: { [topic]: { [partition]: offset + 1 } } });
  const done = response => {
    const [{ result, from: current }] = response.partitions;
    // After a lost response, the same request finds its own work.
    if (result === 'outdated' && current === offset + 1) return `The group is already past the record at offset ${number(offset)}.`;
    if (result === 'outdated') throw new Error(`Nothing was skipped, because the group has moved to offset ${number(current)}.`);
    checkComplete(response);
    return `The record at offset ${number(offset)} is skipped.`;
  };
  return html`
    <${Action} danger label="Skip" question="Skip the record at offset ${number(offset)}?" path=${resetPath(group)} body=${body} done=${done}>
      ${!isBlamed && html`<p><strong>No client has reported that it fails on this record.</strong></p>`}
      <p>The group ${group} will continue with the next record. This one stays in ${topic} for other groups.</p>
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
  const start = Math.max(at?.committed ?? 0, log?.first_offset ?? 0);
  const read = usePage(topic, at ? { partition, offset: start, max_records: MAX_RECORDS } : null, 5000);
  const records = read.data?.records ?? [];
  const none = heldBack(log) || (at?.lag_records === 0 ? 'The group has committed all records.' : 'No record after the committed offset can be read.');
  const skip = record =>
    log &&
    record === records[0] &&
    (!blamed || isBlamed(record)) &&
    html`<${Skip} group=${name} topic=${topic} partition=${partition} from=${start} offset=${record.offset} isBlamed=${Boolean(blamed)} />`;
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
        empty=${at ? (read.error?.message ?? (read.data ? none : 'Reading…')) : 'The group does not read this partition.'} />
    <//>
  <//>`;
}
