// @ts-check
// The groups and queues that read a topic.

import { isTeam, useData, user, withQuery } from './data.js';
import { count, text, to } from './parts.js';
import { html } from './preact.js';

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
 * Returns the result of `useData` with the `readers` of a topic, and with `groups` that have had a session in it.
 * @param {string} topic
 */
export const useReaders = topic => useData(withQuery('api/groups', { readers_of: topic, search: topic, limit: 1000 }), READERS_INTERVAL);

/**
 * Names the groups that would lose records.
 * @param {{readers?: Readers, failure?: Error}} props
 */
export function UnreadRecords({ readers, failure }) {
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

/** @type {(view: string, names: string[]) => unknown[]} */
const links = (view, names) => names.map((name, index) => [index > 0 && ', ', to(view, name)]);

/** @param {string} message */
const doubt = message => html`<p class="faint">${message}</p>`;

/**
 * Lists the groups that have offsets or a recent session in a topic.
 * @param {{topic: string}} props
 */
export function TopicGroups({ topic }) {
  const { data, error } = useReaders(topic);
  if (!data) return doubt(error?.message ?? 'Asking Kafka…');
  /** @type {{readers: Readers, groups: {group_id: string, topics: string[]}[]}} */
  const { readers, groups } = data;
  // The node knows the groups of its sessions even if Kafka lists none.
  const all = [...readers.groups, ...groups.filter(it => it.topics.includes(topic))];
  const names = [...new Set(all.map(it => it.group_id))].sort();
  if (readers.error) return [links('groups', names), doubt(`Groups without a recent session cannot be listed: ${readers.error}`)];
  if (readers.unchecked > 0) return [links('groups', names), doubt(`Kafka has not told whether ${count(readers.unchecked, 'other group')} read the topic.`)];
  if (names.length > 0) return links('groups', names);
  return user.me.access === 'enforce' ? 'None that you have access to' : 'None';
}

/** @param {{topic: string}} props */
export function TopicQueues({ topic }) {
  /** @type {{queue: string, topics: string[]}[] | undefined} */
  const queues = useData('api/queues', 10000).data?.queues;
  if (!queues) return text(null);
  const names = queues.filter(it => it.topics.includes(topic)).map(it => it.queue);
  if (names.length > 0) return links('queues', names);
  return isTeam() ? 'None that you may view' : 'None';
}
