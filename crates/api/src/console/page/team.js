// The overview on the client port: the alerts, groups, queues and events that the user's rights cover.

import { Alerts, useAlerts } from './alerts.js';
import { link, useData } from './data.js';
import { GroupTable } from './groups.js';
import { Card, count, Notice, Page, Timeline } from './parts.js';
import { html } from './preact.js';
import { BusiestQueues } from './queues.js';

/** So many groups and events are in the overview. */
const IN_OVERVIEW = 6;

export function TeamOverview() {
  const alerts = useAlerts();
  const groups = useData(`api/groups?limit=${IN_OVERVIEW}`);
  const events = useData(`api/events?limit=${IN_OVERVIEW}`);
  const isWell = alerts.data?.total === 0 && !alerts.isStale;
  const total = groups.data?.total ?? 0;
  return html`<${Page} title="Overview" sources=${[alerts, groups, events]}>
    ${isWell && html`<${Notice} tone="good" title="All is well.">Your groups, sessions and queues have no alerts.<//>`}
    <${Alerts} source=${alerts} />
    <${Card} title="Groups" aside=${html`<a href=${link('groups')}>${total > IN_OVERVIEW ? `All ${count(total, 'group')}` : 'All groups'}</a>`}>
      <${GroupTable} groups=${groups.data?.groups ?? []} alerts=${alerts} empty="None of your groups has had a session in the last 6 hours." />
    <//>
    <${BusiestQueues} alerts=${alerts} />
    <${Card} title="Recent events" aside=${html`<a href=${link('events')}>All events</a>`}>
      <${Timeline} named events=${events.data?.events ?? []} empty="Nothing has happened recently." />
    <//>
  <//>`;
}
