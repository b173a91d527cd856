// @ts-check
// The settings of a topic, and the dialogs that create, change, empty and delete topics.

import { link, unchanged, useData, withQuery } from './data.js';
import { Dialog, DialogButton } from './dialog.js';
import { Card, count, Table, useFields } from './parts.js';
import { html, useState } from './preact.js';

/**
 * @typedef {object} Topic The response of `GET /api/topics/{topic}`.
 * @property {string} topic
 * @property {string} [etag]
 * @property {Record<string, string>} [configs]
 * @property {string[]} [own_configs]
 * @property {object[]} partitions
 */

/** @param {Topic} topic */
const pathOf = topic => `api/topics/${encodeURIComponent(topic.topic)}`;

/**
 * Leaves a text that is not a whole number for the node to refuse.
 * @param {string} text
 */
const asNumber = text => (/^\d+$/.test(text) ? Number(text) : text);

export const CreateTopic = () => html`<${DialogButton} label="Create a topic"><${CreateForm} /><//>`;

function CreateForm() {
  const { values, field } = useFields({});
  const body = () => ({ topic: values.topic, partitions: values.partitions ? asNumber(values.partitions) : undefined });
  const open = () => void location.assign(link('topics', values.topic));
  return html`
    <${Dialog} label="Create" question="Create a topic?" path="api/topics" body=${body} done=${open} isIncomplete=${!values.topic}>
      <label>Name<input ...${field('topic')} autofocus /></label>
      <label>Partitions<input ...${field('partitions')} inputmode="numeric" placeholder="The brokers' default" /></label>
    <//>`;
}

/** @param {{topic: Topic}} props */
function PartitionsForm({ topic }) {
  const { values, field } = useFields({});
  /** @param {Topic} changed */
  const done = changed => `The topic has ${count(changed.partitions.length, 'partition')}.`;
  return html`
    <${Dialog} danger label="Add partitions" question="Add partitions to ${topic.topic}?" method="PATCH" path=${pathOf(topic)}
      precondition=${unchanged(topic)} body=${() => ({ partitions: asNumber(values.partitions) })} done=${done} isIncomplete=${!values.partitions}>
      <label>Partitions afterwards (now ${topic.partitions.length})<input ...${field('partitions')} inputmode="numeric" autofocus /></label>
      <p><strong>Most keys will move to another partition.</strong> Existing records stay where they are, so a key's new records can be read before its old ones. Partitions cannot be removed.</p>
    <//>`;
}

/** @param {{topic: Topic, name: string}} props */
function SettingForm({ topic, name }) {
  const { values, field, checkbox } = useFields({ value: topic.configs?.[name] });
  const body = () => ({ configs: { [name]: values.reset ? null : values.value } });
  /** @param {Topic} changed */
  const done = changed => `${name} is ${changed.configs?.[name] || 'empty'}.`;
  return html`
    <${Dialog} label="Change" question="Change ${name} of ${topic.topic}?" method="PATCH" path=${pathOf(topic)}
      precondition=${unchanged(topic)} body=${body} done=${done}>
      <label>Value<input ...${field('value')} disabled=${values.reset} autofocus /></label>
      ${topic.own_configs?.includes(name) && html`<label class="inline"><input ...${checkbox('reset')} />Use the brokers' default</label>`}
      ${/retention|^cleanup\.policy$/.test(name) && html`<p>Kafka soon deletes the records that the new value does not keep, even if nobody has read them.</p>`}
    <//>`;
}

/**
 * @typedef {object} Readers The `readers` of `GET /api/groups`.
 * @property {{group_id: string, lag_records: number}[]} groups
 * @property {number} unchecked
 * @property {string | null} error
 */

/** In milliseconds. Each request asks Kafka about every group. */
const READERS_INTERVAL = 60000;
const MAX_NAMED_GROUPS = 10;

/**
 * Names the groups that would lose records.
 * @param {{readers?: Readers, failure?: Error}} props
 */
function UnreadRecords({ readers, failure }) {
  const error = readers ? readers.error : failure?.message;
  if (error) return html`<p class="error">Groups may have unread records. They cannot be listed: ${error}</p>`;
  if (!readers) return html`<p class="faint">Looking for groups with unread records…</p>`;
  const behind = readers.groups.filter(it => it.lag_records > 0);
  const named = behind.slice(0, MAX_NAMED_GROUPS);
  return html`
    <div>
      ${named.map(it => html`<p><strong>The group ${it.group_id} has up to ${count(it.lag_records, 'unread record')}.</strong></p>`)}
      ${behind.length > named.length && html`<p>And ${count(behind.length - named.length, 'more group')}.</p>`}
      ${readers.unchecked > 0 && html`<p class="error">Kafka has not told whether ${count(readers.unchecked, 'group')} would lose records.</p>`}
      ${behind.length === 0 && readers.unchecked === 0 && html`<p>No group that you have access to has unread records.</p>`}
    </div>`;
}

/**
 * Sends a `DELETE` once the user has seen who would lose records, and has typed the name of the topic.
 * @param {{topic: Topic, label: string, question: string, path: string, done: () => string}} props
 */
function DeletionForm({ topic, label, question, path, done }) {
  const { values, field, checkbox } = useFields({});
  const { data, error } = useData(withQuery('api/groups', { readers_of: topic.topic, limit: 1 }), READERS_INTERVAL);
  return html`
    <${Dialog} danger label=${label} question=${question} method="DELETE" path=${withQuery(path, { force: values.force })}
      precondition=${unchanged(topic)} done=${done} isIncomplete=${values.name !== topic.topic || !(data || error)}>
      <${UnreadRecords} readers=${data?.readers} failure=${error} />
      <label>Type its name to confirm<input ...${field('name')} autocomplete="off" autofocus /></label>
      <label class="inline"><input ...${checkbox('force')} />Force the deletion, even if a queue uses the topic</label>
    <//>`;
}

/** @param {{topic: Topic}} props */
function EmptyForm({ topic }) {
  const done = () => `The records of ${topic.topic} are deleted.`;
  return html`<${DeletionForm} topic=${topic} label="Empty" question="Delete all records of ${topic.topic}?" path="${pathOf(topic)}/records" done=${done} />`;
}

/** @param {{topic: Topic}} props */
function DeleteForm({ topic }) {
  const done = () => {
    location.assign(link('topics'));
    return `${topic.topic} is deleted.`;
  };
  return html`<${DeletionForm} topic=${topic} label="Delete" question="Delete ${topic.topic} with all its records?" path=${pathOf(topic)} done=${done} />`;
}

/**
 * Shows the settings that are set on the topic, or on request all.
 * @param {{topic: Topic}} props
 */
export function TopicSettings({ topic }) {
  const [showsAll, setShowsAll] = useState(false);
  const { configs, own_configs: own = [] } = topic;
  const names = showsAll ? Object.keys(configs ?? {}) : own;
  const empty = configs ? "All settings have the brokers' defaults." : 'Kafka does not show the settings of this topic.';
  /** @type {[string, (name: string) => unknown, string][]} */
  const columns = [
    ['Setting', name => name, 'name'],
    ['Value', name => configs?.[name], 'cut'],
    ['Set by', name => (own.includes(name) ? 'Topic' : 'Brokers'), 'wide'],
    ['', name => html`<${DialogButton} label="Change"><${SettingForm} topic=${topic} name=${name} /><//>`, 'n'],
  ];
  const actions = html`
    <div class="actions">
      ${configs && html`<button onClick=${() => setShowsAll(!showsAll)}>${showsAll ? 'Hide defaults' : 'Show all'}</button>`}
      <${DialogButton} label="Add partitions"><${PartitionsForm} topic=${topic} /><//>
      <${DialogButton} danger label="Empty"><${EmptyForm} topic=${topic} /><//>
      <${DialogButton} danger label="Delete"><${DeleteForm} topic=${topic} /><//>
    </div>`;
  return html`
    <${Card} title="Settings" aside=${actions}>
      <${Table} rows=${names} rowKey=${String} columns=${columns} empty=${empty} />
    <//>`;
}
