// Asks the API of the page's port, and keeps the state that is in the URL. Paths are relative to the page, so that it
// also works behind a proxy that adds a prefix.

import { useEffect, useState } from './preact.js';

/**
 * @typedef {{method?: string, body?: any, signal?: AbortSignal, accept?: string, precondition?: Record<string, string>}} ApiRequest
 * @typedef {Error & {status?: number, isProblem?: boolean, code?: string, fields?: {field: string, message: string}[]}} Failure
 */

/** In milliseconds. */
const READ_TIMEOUT = 8000;
/** How long a request waits that lacked a right, in milliseconds. Each attempt is a line in the audit log. */
const FORBIDDEN_INTERVAL = 60000;
/** The shortest interval of a team's requests, in milliseconds. Many teams keep a page open, and the requests count in their limits. */
const TEAM_INTERVAL = 5000;

/**
 * Who uses the page. `me` is the response of `GET /api/whoami`.
 * @type {{key: string | null, credentials: RequestCredentials, me: any}}
 */
export const user = { key: sessionStorage.getItem('key'), login: null, credentials: 'omit', me: null };

/** Returns the header with which the user has signed in, if any. */
export function authorization() {
  if (!user.login) return user.key && `Bearer ${user.key}`;
  const bytes = new TextEncoder().encode(`${user.login.name}:${user.login.password}`);
  return `Basic ${btoa(String.fromCharCode(...bytes))}`;
}

/** Whether the page is on the client port, which shows only what the user's rights cover, and has no requests about nodes. */
export const isTeam = () => user.me?.port === 'client_port';

/** `isProblem` says whether the error is a response from Sluice. */
const failure = (message, status = 0, isProblem = false) => Object.assign(new Error(message), { status, isProblem });

/**
 * Whether the node has refused a request, so that the data from before are no longer valid.
 * @param {Failure} error
 */
export const isRefusal = ({ status = 0 }) => status >= 400 && status < 500 && status !== 429;

/** A string is JSON already. It is sent as it is. */
const bodyText = body => (typeof body === 'string' ? body : JSON.stringify(body));

/**
 * Sends a request and returns the response. Throws a `Failure` unless it has succeeded.
 * @param {string} path
 * @param {ApiRequest} [request]
 */
export async function send(path, { method = 'GET', body, signal, accept = 'application/json', precondition } = {}) {
  const headers = { accept, ...precondition };
  if (authorization()) headers.authorization = authorization();
  if (body) headers['content-type'] = 'application/json';
  const options = { method, headers, signal, credentials: user.credentials, body: body && bodyText(body) };
  const response = await fetch(path, options).catch(() => {
    throw failure(method === 'GET' ? 'The node is not responding.' : 'The node did not respond. Check whether the action took effect before you try again.');
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const error = failure(problem.detail ?? `The request failed with status ${response.status}.`, response.status, Boolean(problem.code));
  error.code = problem.code;
  error.fields = problem.errors;
  if (error.status === 401 && user.me) document.dispatchEvent(new CustomEvent('refused', { detail: error.message }));
  throw error;
}

export async function get(path) {
  const response = await send(path, { signal: AbortSignal.timeout(READ_TIMEOUT) });
  return response.json().catch(() => Promise.reject(failure('The node sent an incomplete response.')));
}

/** Sends a request and returns the JSON of its response; `null` if it has none. */
export async function sendOnce(path, request) {
  const response = await send(path, request);
  return response.status === 204 ? null : response.json();
}

/**
 * Returns the precondition that the target is as the page has read it. A topic has no `etag` if Kafka reports no id.
 * @param {{etag?: string}} target
 */
export const unchanged = ({ etag }) => (etag ? { 'If-Match': etag } : undefined);

/** Adds the parameters that have a value to a path. */
export function withQuery(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value || value === 0));
  return query.size ? `${path}?${query}` : path;
}

/**
 * @param {string} path
 * @param {ApiRequest} [request]
 */
export function curl(path, { method = 'GET', body, precondition = {} } = {}) {
  const quoted = text => `'${text.replaceAll("'", "'\\''")}'`;
  return [
    'curl',
    method !== 'GET' && `-X ${method}`,
    // With only a user, curl asks for the password.
    user.login ? `--user ${quoted(user.login.name)}` : user.me?.principal && '-H "Authorization: Bearer $SLUICE_API_KEY"',
    quoted(new URL(path, location.href).href),
    ...Object.entries(precondition).map(([name, value]) => `-H ${quoted(`${name}: ${value}`)}`),
    body && `-H 'Content-Type: application/json' -d ${quoted(bodyText(body))}`,
  ]
    .filter(Boolean)
    .join(' ');
}

/**
 * Gets a path again and again while the page is visible. Returns `{path, data, error, at, isStale}`. If the
 * node fails, `data` stays, and `at` is when it came. A `path` of `null` gets nothing. The data of another path
 * are never returned. With `read`, that function gets the data.
 * @param {string | null} path
 * @param {number} [interval]
 * @param {((path: string) => Promise<any>) | null} [read]
 */
export function useData(path, interval = 2000, read = null) {
  const [state, setState] = useState({});
  useEffect(() => {
    let timer,
      isBusy,
      isWanted,
      isOver = !path;
    const markStale = more => isOver || setState(old => ({ ...(old.path === path && old), path, ...more, isStale: true }));
    const load = async () => {
      clearTimeout(timer);
      isWanted = isBusy;
      if (isOver || isBusy || document.hidden) return;
      isBusy = true;
      let pause = isTeam() ? Math.max(interval, TEAM_INTERVAL) : interval;
      const late = setTimeout(markStale, 3000);
      try {
        const data = await (read ?? get)(path);
        if (!isOver) setState({ path, data, at: Date.now() });
      } catch (error) {
        if (error.status === 403) pause = FORBIDDEN_INTERVAL;
        if (!isRefusal(error)) markStale({ error });
        else if (!isOver) setState({ path, error });
      }
      clearTimeout(late);
      isBusy = false;
      timer = setTimeout(load, isWanted ? 0 : pause);
    };
    load();
    document.addEventListener('visibilitychange', load);
    document.addEventListener('changed', load);
    return () => {
      isOver = true;
      document.removeEventListener('visibilitychange', load);
      document.removeEventListener('changed', load);
    };
  }, [path]);
  return state.path === path ? state : { path };
}

/** Whether the tab is visible. A hidden one must close its streams, because all tabs share six connections to a node. */
export function useIsVisible() {
  const [isVisible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener('visibilitychange', update);
    return () => document.removeEventListener('visibilitychange', update);
  }, []);
  return isVisible;
}

/** Returns the URL of a view, or of one object in it. */
export const link = (view, name, query) => withQuery(`#/${view}${name ? `/${encodeURIComponent(name)}` : ''}`, query);

export function currentRoute() {
  const [path, query] = location.hash.split(/\?(.*)/);
  const [, view, name] = path.split('/');
  const decoded = new URLSearchParams(`name=${name ?? ''}`).get('name');
  return { view: view || 'overview', name: decoded, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** Changes the filter in the URL, and returns to the first page unless a page is given. */
export function setQuery(changes) {
  const { view, name, query } = currentRoute();
  location.replace(link(view, name, { ...query, page: null, after: null, ...changes }));
}
