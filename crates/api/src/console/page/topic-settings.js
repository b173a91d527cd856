// @ts-check
// The settings of a topic, and the dialogs that create, change, empty and delete topics.

import { link, unchanged, withQuery } from './data.js';
import { Dialog, DialogButton } from './dialog.js';
import { exactDuration, parseDuration } from './durations.js';
import { Card, count, plainNumber, Table, useFields } from './parts.js';
import { html, useState } from './preact.js';
import { UnreadRecords, useReaders } from './topic-readers.js';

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

/**
 * Returns the value for Kafka, which takes neither units nor separators. Leaves any other text for Kafka to refuse.
 * @param {string} name
 * @param {string} typed
 */
function settingValue(name, typed) {
  if (name.endsWith('.ms')) return String(parseDuration(typed) ?? plainNumber(typed));
  return name.endsWith('.bytes') ? plainNumber(typed) : typed;
}

/**
 * Adds the duration to a value in milliseconds. The largest number means never.
 * @param {string} name
 * @param {string} [value]
 */
function withDuration(name, value) {
  const milliseconds = Number(value);
  const isDuration = name.endsWith('.ms') && Number.isSafeInteger(milliseconds) && milliseconds > 0;
  return isDuration ? `${value} (${exactDuration(milliseconds)})` : value;
}

/** @param {{topic: Topic, name: string}} props */
function SettingForm({ topic, name }) {
  const { values, field, checkbox } = useFields({ value: topic.configs?.[name] });
  const value = values.reset ? null : settingValue(name, values.value ?? '');
  const body = () => ({ configs: { [name]: value } });
  /** @param {Topic} changed */
  const done = changed => `${name} is ${withDuration(name, changed.configs?.[name]) || 'empty'}.`;
  return html`
    <${Dialog} label="Change" question="Change ${name} of ${topic.topic}?" method="PATCH" path=${pathOf(topic)}
      precondition=${unchanged(topic)} body=${body} done=${done}>
      <label>Value<input ...${field('value')} disabled=${values.reset} autofocus /></label>
      ${name.endsWith('.ms') && html`<p class="faint">Enter milliseconds, or use the units d, h, min and s, as in 7d.${value && html`<br />New value: ${withDuration(name, value)}`}</p>`}
      ${topic.own_configs?.includes(name) && html`<label class="inline"><input ...${checkbox('reset')} />Use the brokers' default</label>`}
      ${/retention|^cleanup\.policy$/.test(name) && html`<p>Kafka soon deletes the records that the new value does not keep, even if nobody has read them.</p>`}
    <//>`;
}

/**
 * Sends a `DELETE` once the user has seen who would lose records, and has typed the name of the topic.
 * @param {{topic: Topic, label: string, question: string, path: string, done: () => string}} props
 */
function DeletionForm({ topic, label, question, path, done }) {
  const { values, field, checkbox } = useFields({});
  const { data, error } = useReaders(topic.topic);
  return html`
    <${Dialog} danger label=${label} question=${question} method="DELETE" path=${withQuery(path, { force: values.force })}
      precondition=${unchanged(topic)} done=${done} isIncomplete=${values.name !== topic.topic || !(data || error)}>
      <${UnreadRecords} readers=${data?.readers} failure=${error} />
      <label>Type the topic's name to confirm<input ...${field('name')} autocomplete="off" autofocus /></label>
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
    ['Value', name => withDuration(name, configs?.[name]), 'prose'],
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
