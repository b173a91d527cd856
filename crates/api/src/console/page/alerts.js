// Shows the alerts that the nodes have found, and the curves of backlogs. The rules are in crates/monitor/src.

import { link, useData, withQuery } from './data.js';
import { badge, Chart, icon, to, words } from './parts.js';
import { html, useState } from './preact.js';
import { sentence } from './repair.js';

const TONES = { critical: 'bad', warning: 'warn', info: 'plain' };
/** So many alerts are shown before the user asks for all. */
const FIRST = 6;
/** With one of these, other alerts may be missing. `AlertKind::hides_others` has the same list. */
const HIDING = ['node_silent', 'not_measured', 'kafka_unreachable', 'no_quorum'];

export const useAlerts = filter => useData(withQuery('api/alerts', { ...filter, limit: 1000 }));

function subject({ nodes, group_id, queue, consumer_id, principal }) {
  if (queue) return ['Queue ', to('queues', queue)];
  if (group_id) return ['Group ', to('groups', group_id), principal && ` of ${principal}`, consumer_id && [', session ', to('sessions', consumer_id)]];
  return nodes.join(', ');
}

/** `source` is a result of `useAlerts`. */
export function Alerts({ source }) {
  const [showsAll, setShowsAll] = useState(false);
  const { alerts = [], total = 0 } = source.data ?? {};
  const shown = showsAll ? alerts : alerts.slice(0, FIRST);
  return (
    total > 0 &&
    html`
      <ul class="card alerts" aria-label="Alerts">
        ${shown.map(
          it => html`
            <li class=${TONES[it.severity]}>
              ${icon(TONES[it.severity])}
              <div><strong>${words(it.kind)}</strong> <span>${subject(it)}</span><p>${sentence(it, it.group_id)}</p></div>
              <a class="button" href=${link('runbook', it.kind)}>Runbook</a>
            </li>`,
        )}
        ${total > shown.length && html`<li><button disabled=${showsAll} onClick=${() => setShowsAll(true)}>${total - shown.length} more</button></li>`}
      </ul>`
  );
}

/**
 * Returns the badge of the most serious alert whose `field` is `name`. If there is none, it is `otherwise`,
 * unless some alerts may be missing.
 */
export function alertBadge({ data, isStale }, field, name, otherwise) {
  const found = data?.alerts.find(it => it[field] === name);
  if (found?.kind === 'queue_failing') return badge('bad', 'Failing');
  if (found) return badge(TONES[found.severity], words(found.kind));
  const isComplete = data && !isStale && data.total === data.alerts.length && !data.alerts.some(it => HIDING.includes(it.kind));
  return (isComplete && otherwise) || badge('plain', 'Unknown');
}

const useBacklog = name => useData(withQuery('api/backlog', { name }), 5000).data ?? { samples: [], rates: [] };

/** The curve ends with `current`, if that is given. */
function BacklogChart({ measured, current, ...labels }) {
  const now = Math.max(Date.now(), measured.at(-1)?.at ?? 0);
  const samples = current === undefined ? measured : [...measured, { at: now, records: current }];
  return html`<${Chart} ...${labels} samples=${samples} value=${sample => sample.records} tone="warn" />`;
}

/** Draws the lag of a group; without a name, that of all groups. */
export function Backlog({ name, ...chart }) {
  return html`<${BacklogChart} measured=${useBacklog(name).samples} ...${chart} />`;
}

/** Draws the depth of a queue, and how many of its deliveries finish and fail. The curves end with the queue's current figures. */
export function QueueCharts({ queue }) {
  const backlog = useBacklog(queue.queue);
  const now = Math.max(Date.now(), backlog.rates.at(-1)?.at ?? 0);
  const rates = [...backlog.rates, { at: now, finished: queue.finished_per_second, failed: queue.failed_per_second }];
  return html`
    <div class="charts of-queue">
      <${BacklogChart} title="Depth" unit="messages" measured=${backlog.samples} current=${queue.depth} />
      <${Chart} title="Finished" unit="/s" samples=${rates} value=${rate => rate.finished} tone="good" />
      <${Chart} title="Failed" unit="/s" samples=${rates} value=${rate => rate.failed} tone="bad" />
    </div>`;
}
