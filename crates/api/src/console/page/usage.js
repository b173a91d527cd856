// The principals and the topics that cause the most load.

import { link, useData } from './data.js';
import { badge, Card, number, Table, to } from './parts.js';
import { html } from './preact.js';
import { perSecond } from './queues.js';

/** So many principals, and so many topics, are in the overview. */
const IN_OVERVIEW = 6;

function bytesPerSecond(bytes) {
  if (bytes >= 2 ** 20) return `${number(bytes / 2 ** 20)} MiB/s`;
  if (bytes >= 2 ** 10) return `${number(bytes / 2 ** 10)} KiB/s`;
  return `${number(bytes)} B/s`;
}

const PRINCIPAL_COLUMNS = [
  ['Principal', it => html`<a href=${link('sessions', null, { principal: it.principal })}>${it.principal}</a>`, 'name'],
  ['Requests', it => perSecond(it.requests), 'n'],
  ['Refused', it => (it.refusals >= 0.1 ? badge('warn', perSecond(it.refusals)) : perSecond(it.refusals)), 'n wide'],
  ['Records in', it => perSecond(it.records_in), 'n'],
  ['Records out', it => perSecond(it.records_out), 'n'],
  ['Bytes in', it => bytesPerSecond(it.bytes_in), 'n wide'],
  ['Bytes out', it => bytesPerSecond(it.bytes_out), 'n wide'],
];

const TOPIC_COLUMNS = [
  ['Topic', it => to('topics', it.topic), 'name'],
  ['Records in', it => perSecond(it.records_in), 'n'],
  ['Bytes in', it => bytesPerSecond(it.bytes_in), 'n'],
];

export function Usage() {
  const usage = useData(`api/usage?limit=${IN_OVERVIEW}`, 5000);
  const { principals = [], topics = [], silent_nodes = [] } = usage.data ?? {};
  const aside = silent_nodes.length > 0 ? badge('warn', `Without ${silent_nodes.join(', ')}`) : html`<span class="faint">Last minute</span>`;
  // Without access rules, all requests are anonymous.
  const hasPrincipals = principals.some(it => it.principal !== 'anonymous');
  return html`
    ${hasPrincipals && html`<${Card} title="Heaviest principals" aside=${aside}><${Table} source=${usage} rows=${principals} rowKey=${it => it.principal} columns=${PRINCIPAL_COLUMNS} /><//>`}
    ${topics.length > 0 && html`<${Card} title="Writes by topic" aside=${aside}><${Table} source=${usage} rows=${topics} rowKey=${it => it.topic} columns=${TOPIC_COLUMNS} /><//>`}`;
}
