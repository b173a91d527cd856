// The overview of the cluster, and the list of its events.

import { Alerts, Backlog, useAlerts } from './alerts.js';
import { isTeam, link, useData, withQuery } from './data.js';
import { Action } from './dialog.js';
import { badge, Card, Chart, Chip, count, Notice, number, Page, Search, Table, Timeline, text, words } from './parts.js';
import { html } from './preact.js';
import { BusiestQueues } from './queues.js';
import { Usage } from './usage.js';

const FAILOVERS = 'node_dead,node_left,node_draining,node_excluded,taken_over,fenced,failed,expired';
const NODE_TONES = { alive: 'good', busy: 'warn', draining: 'info', excluded: 'bad', dead: 'bad' };

function Health({ source, nodes }) {
  if (!source.data || source.isStale || source.data.alerts.some(it => it.severity !== 'info' || it.kind === 'not_measured')) return null;
  const sessions = nodes.reduce((sum, node) => sum + node.sessions, 0);
  return html`<${Notice} tone=${source.data.total ? 'plain' : 'good'} title=${source.data.total ? 'Nothing is urgent.' : 'All is well.'}>
    ${count(nodes.filter(node => node.state !== 'dead').length, 'node')}, ${count(sessions, 'session')}, and Kafka is reachable.
  <//>`;
}

/** Without a quorum, nobody can declare a node dead. But only a node that responds reports its access rules. */
const isSilent = node => node.state !== 'dead' && node.access_rules == null;

function nodeState(node) {
  if (node.left) return badge('plain', 'Left');
  return isSilent(node) ? badge('bad', 'Not responding') : badge(NODE_TONES[node.state], words(node.state));
}

function nodeAction({ name, state, sessions }, nodes) {
  const path = `api/cluster/nodes/${name}`;
  // A drain would give its load to the other nodes.
  if (state === 'busy') return html`<a class="button" href=${link('runbook', 'node_busy')}>Runbook</a>`;
  if (state === 'draining') {
    return html`<${Action} key="undrain" label="Undrain" question="End the drain of ${name}?" path="${path}/undrain">
      <p>The node will accept sessions again.</p>
    <//>`;
  }
  return (
    state === 'alive' &&
    nodes.length > 1 &&
    html`
      <${Action} key="drain" label="Drain" question="Drain ${name}?" path="${path}/drain">
        <p>It has ${count(sessions, 'session')}. Other nodes will take over at the exact positions, and this node will accept no new sessions.</p>
      <//>`
  );
}

function Nodes({ nodes }) {
  const most = Math.max(1, ...nodes.map(node => node.sessions));
  return html`<${Table} rows=${nodes} rowKey=${node => node.name} empty="This node has not joined a cluster yet." columns=${[
    ['Node', node => html`<a href=${link('sessions', null, { node: node.name })}>${node.name}</a>`, 'name'],
    ['State', nodeState],
    ['Role', node => text(node.role && words(node.role)), 'wide'],
    ['Version', node => node.version, 'wide'],
    ['Sessions', node => html`<span class="bar wide"><i style=${{ width: `${(100 * node.sessions) / most}%` }} /></span>${number(node.sessions)}`, 'n'],
    ['', node => nodeAction(node, nodes), 'n'],
  ]} />`;
}

function Errors({ samples }) {
  const totals = new Map();
  for (const [code, rate] of samples.flatMap(sample => Object.entries(sample.errors))) {
    totals.set(code, (totals.get(code) ?? 0) + rate * 5);
  }
  return html`<${Table} rows=${[...totals].sort((a, b) => b[1] - a[1])} empty="No requests were refused." columns=${[
    ['Code', ([code]) => html`<code>${code}</code>`],
    ['Now', ([code]) => `${number(samples.at(-1).errors[code] ?? 0)} /s`, 'n'],
    ['Requests', ([, total]) => number(Math.round(total)), 'n'],
  ]} />`;
}

export function Overview() {
  const cluster = useData('api/cluster');
  const alerts = useAlerts();
  const rates = useData('api/rates', 5000);
  const events = useData(`api/events?kind=${FAILOVERS}&limit=6`);
  // A node checks its volume and its client port only when it is probed.
  useData('readyz', 5000);
  const samples = rates.data?.samples ?? [];
  const errors = sample => Object.values(sample.errors).reduce((sum, rate) => sum + rate, 0);
  return html`<${Page} title="Overview" sources=${[cluster, alerts, rates, events]}>
    <${Health} source=${alerts} nodes=${cluster.data?.nodes ?? []} />
    <${Alerts} source=${alerts} />
    <div class="charts">
      <${Chart} title="Records in" unit="/s" samples=${samples} value=${it => it.records_in} />
      <${Chart} title="Records out" unit="/s" samples=${samples} value=${it => it.records_out} />
      <${Backlog} title="Lag of groups" unit="records" />
      <${Chart} title="Refused requests" unit="/s" samples=${samples} value=${errors} tone="bad" />
    </div>
    <${Usage} />
    <${BusiestQueues} alerts=${alerts} />
    <div class="columns">
      <div class="view">
        <${Card} title="Nodes"><${Nodes} nodes=${cluster.data?.nodes ?? []} /><//>
        <${Card} title="Refusals by code" aside=${html`<span class="faint">Last 15 minutes</span>`}><${Errors} samples=${samples} /><//>
      </div>
      <div class="view">
        <${Card} title="Recent failovers" aside=${html`<a href=${link('events')}>All events</a>`}>
          <${Timeline} named events=${events.data?.events ?? []} empty="There were no recent failovers." />
        <//>
      </div>
    </div>
  <//>`;
}

const KINDS = {
  Failovers: FAILOVERS,
  Ended: 'expired,ended',
  Rebalances: 'rebalanced',
  Queues:
    'queue_created,queue_changed,queue_paused,queue_resumed,queue_moved,queue_purged,queue_deleted,foreign_consumer,message_run,message_taken_back,message_rejected,messages_retried,messages_cancelled,dead_letters_redriven,dead_letters_discarded,replay_started,replay_stopped',
  Nodes: 'node_alive,node_draining,node_excluded,node_left,node_dead',
};

export function Events({ query }) {
  const { kind, consumer_id, group_id, queue } = query;
  const events = useData(withQuery('api/events', { kind, consumer_id, group_id, queue, limit: 200 }));
  const filters = Object.entries(KINDS).filter(([label]) => !isTeam() || label !== 'Nodes');
  return html`<${Page} title="Events" sources=${[events]}>
    <div class="toolbar">
      <${Search} query=${query} name="consumer_id" label="Consumer id" />
      <${Search} query=${query} name="group_id" label="Group" />
      <${Search} query=${query} name="queue" label="Queue" />
      ${filters.map(([label, kinds]) => html`<${Chip} query=${query} name="kind" value=${kinds}>${label}<//>`)}
    </div>
    <${Card}><${Timeline} named events=${events.data?.events ?? []} empty="No event matches." /><//>
  <//>`;
}
