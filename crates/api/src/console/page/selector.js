// Selects the messages of a queue: the filters, the search, and the preview of an action on many.

import { curl, get, sendOnce, setQuery, useData, withQuery } from './data.js';
import { FormError } from './dialog.js';
import { Copy, count, dateTime, PAGE_SIZE, plainNumber, Search, TimeField, words } from './parts.js';
import { html, useLayoutEffect, useState } from './preact.js';
import { storedText } from './record.js';

/** The most requests for one page. The user then decides whether the search goes on. */
const MAX_REQUESTS = 10;
/** How often a search is repeated, in milliseconds. It may read many records from Kafka. */
export const SEARCH_INTERVAL = 15000;

/** Returns the fields of the selector that are in the URL. */
export const selectorOf = ({ key, key_base64, tenant, reason, from, until }) => ({ key, key_base64, tenant, reason, from, until });

export const isEmpty = selector => !Object.values(selector).some(Boolean);

/** Returns the selector of one message from a text such as `orders/0/17`; `null` if that is incomplete. */
export function parsePosition(text) {
  const [topic, partition, offset] = text.trim().split(/\s*\/\s*/);
  return offset ? { topic, partition, offset: plainNumber(offset) } : null;
}

/** The fields of the selector. Using one removes the parameters in `clears` from the URL. */
export const Filters = ({ queue, query, clears, children }) => html`
  <div class="toolbar">
    <${Search} query=${query} clears=${clears} ...${query.key_base64 ? { name: 'key_base64', label: 'Key in base64' } : { name: 'key', label: 'Key', isExact: true }} />
    ${(queue.tenant_header || query.tenant) && html`<${Search} query=${query} clears=${clears} name="tenant" isExact label="Tenant" />`}
    <${Search} query=${query} clears=${clears} name="reason" label="Error begins with" />
    ${children}
  </div>
  <div class="toolbar">
    <${TimeField} query=${query} clears=${clears} name="from" label="Written from" />
    <${TimeField} query=${query} clears=${clears} name="until" label="Until" />
  </div>`;

/** Repeats a selector in a dialog, so that nobody confirms another one than they think. */
export function Conditions({ selector: { key, key_base64, tenant, state, reason, kind, from, until } }) {
  const conditions = [
    key && ['Key: ', storedText(key)],
    key_base64 && `Key in base64: ${key_base64}`,
    tenant && ['Tenant: ', storedText(tenant)],
    state && `State: ${words(state)}`,
    reason && `Error begins with: ${reason}`,
    kind && `Error: ${kind}`,
    from && `Written from: ${dateTime(Number(from))}`,
    until && `Written before: ${dateTime(Number(until))}`,
  ].filter(Boolean);
  return conditions.length > 0 && html`<div>${conditions.map(condition => html`<p><strong>${condition}</strong></p>`)}</div>`;
}

/** Returns the sentence for the `undecodable_keys` of a response, if there are any. */
export const undecodable = keys => keys > 0 && `This leaves out ${count(keys, 'message')} whose key cannot be decoded.`;

/** Like `useData`, but joins short pages. `data` is `{entries, next, records, backTo, isIncomplete, undecodableKeys}`, with the entries of `field`. */
export function useSearch(path, query, field, interval) {
  return useData(path && withQuery(path, query), interval, async () => {
    const found = { entries: [], next: query.after, records: 0, backTo: null, undecodableKeys: 0 };
    for (let request = 0; request < MAX_REQUESTS; request++) {
      const page = await get(withQuery(path, { ...query, after: found.next, limit: PAGE_SIZE - found.entries.length }));
      found.entries.push(...page[field]);
      found.next = page.next;
      found.isIncomplete = page.complete === false;
      found.undecodableKeys += page.undecodable_keys;
      found.records += page.searched.records;
      found.backTo = page.searched.back_to ?? found.backTo;
      if (!found.next || found.entries.length >= PAGE_SIZE) break;
    }
    return found;
  });
}

/** Says how far a search has come, and continues it. */
export function SearchPager({ search: { data, path }, query }) {
  if (!data) return null;
  const searched = data.backTo != null && `Searched ${count(data.records, 'record')}, back to ${dateTime(data.backTo)}.`;
  const end = data.isIncomplete ? 'Some records or keys cannot be read, so messages may be missing.' : 'There are no more.';
  return html`
    <div class="pager">
      <span>${searched} ${data.next ? 'There may be more.' : end} ${undecodable(data.undecodableKeys)}</span>
      <${Copy} value=${curl(path)} />
      ${query.after && html`<button onClick=${() => setQuery({})}>First</button>`}
      ${data.next && html`<button onClick=${() => setQuery({ after: data.next })}>Next</button>`}
    </div>`;
}

/** The fields of a response that count only its own page. */
const COUNTS = ['cancelled', 'already_cancelled', 'in_flight', 'redriven', 'discarded', 'matching', 'unknown', 'left_out', 'undecodable_keys'];

/** An error of a later page would otherwise look as if nothing was changed. */
function withProgress(error, total, { body }) {
  const changed = total.cancelled ?? total.redriven ?? total.discarded;
  return body.dry_run || !changed ? error : new Error(`It has stopped after ${count(changed, 'message')}. ${error.message}`);
}

/** Repeats a request until its response has no `next`. Returns the last response, with the counts of all. */
export async function sendPages(path, request) {
  let total = await sendOnce(path, request);
  while (total.next) {
    const body = { ...request.body, after: total.next, bound: total.bound ?? request.body.bound };
    const page = await sendOnce(path, { ...request, body }).catch(error => Promise.reject(withProgress(error, total, request)));
    for (const field of COUNTS.filter(name => page[name] != null)) page[field] += total[field];
    total = page;
  }
  return total;
}

/** How long the user can go on typing before a preview starts, in milliseconds. */
const PREVIEW_DELAY = 300;

/**
 * Sends `body` as a dry run, and shows the response with `show`. If `hasEffect` holds for the response to the
 * current body, passes that to `setPreview`, and otherwise `null`. The real request must carry its `bound`.
 */
export function Preview({ path, body, show, hasEffect, setPreview }) {
  const [{ response, error }, setState] = useState({});
  useLayoutEffect(() => {
    const abort = new AbortController();
    const preview = async () => {
      const request = { method: 'POST', body: { ...body, dry_run: true }, signal: abort.signal };
      const state = await sendPages(path, request).then(
        response => ({ response }),
        error => ({ error }),
      );
      if (abort.signal.aborted) return;
      setState(state);
      setPreview(state.response && hasEffect(state.response) ? state.response : null);
    };
    const timer = setTimeout(preview, PREVIEW_DELAY);
    setState({});
    return () => {
      clearTimeout(timer);
      abort.abort();
      setPreview(null);
    };
  }, [path, JSON.stringify(body)]);
  if (error) return html`<${FormError} error=${error} />`;
  return response ? show(response) : html`<p class="faint">Counting…</p>`;
}
