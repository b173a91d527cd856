// The frame of the console: signing in, navigation, and the choice of the view.

import { authorization, currentRoute, get, isTeam, link, user } from './data.js';
import { DialogOutlet } from './dialog.js';
import { Group, Groups } from './groups.js';
import { Message } from './message.js';
import { Events, Overview } from './overview.js';
import { icon, words } from './parts.js';
import { html, render, useLayoutEffect, useRef, useState } from './preact.js';
import { Queue } from './queue.js';
import { Queues } from './queues.js';
import { NextRecords } from './repair.js';
import { Runbook } from './runbook.js';
import { Session, Sessions } from './sessions.js';
import { SignIn } from './sign-in.js';
import { Streams } from './streams.js';
import { TeamOverview } from './team.js';
import { Topic, Topics } from './topics.js';

/** The view of each path, and that of the path with a name behind it. */
const VIEWS = new Map([
  ['overview', [Overview]],
  ['sessions', [Sessions, Session]],
  ['groups', [Groups, route => html`<${route.query.topic ? NextRecords : Group} ...${route} />`]],
  ['queues', [Queues, route => html`<${route.query.message ? Message : Queue} ...${route} />`]],
  ['topics', [Topics, Topic]],
  ['streams', [Streams]],
  ['events', [Events]],
  ['runbook', [Runbook, Runbook]],
]);

/** The client port has no list of streams, and another overview. */
const TEAM_VIEWS = new Map([...VIEWS].filter(([view]) => view !== 'streams')).set('overview', [TeamOverview]);

const brand = () => html`<a class="brand" href="#/"><img src="console/icon.svg" alt="" />Sluice</a>`;

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === 'dark' : matchMedia('(prefers-color-scheme: dark)').matches;
  dataset.theme = isDark ? 'light' : 'dark';
  localStorage.setItem('theme', dataset.theme);
}

function signOut() {
  sessionStorage.removeItem('key');
  location.reload();
}

function Console() {
  const [route, setRoute] = useState(currentRoute);
  const main = useRef();
  useLayoutEffect(() => {
    addEventListener('hashchange', () => setRoute(currentRoute()));
    addEventListener('keydown', event => {
      if (event.key !== '/' || event.target.closest('input, textarea')) return;
      event.preventDefault();
      document.querySelector('input[type=search]')?.focus();
    });
  }, []);
  useLayoutEffect(() => {
    scrollTo(0, 0);
    main.current.focus({ preventScroll: true });
  }, [route.view, route.name, route.query.topic, route.query.message]);
  const views = isTeam() ? TEAM_VIEWS : VIEWS;
  const [List, One] = views.get(route.view) ?? views.get('overview');
  const View = (route.name && One) || List;
  return html`
    <aside>
      ${brand()}
      <nav>${[...views.keys()].map(
        view => html`
          <a href=${link(view)} aria-current=${view === route.view ? 'page' : null}>${icon(view)}${words(view)}</a>`,
      )}
      </nav>
      <footer>
        <span class="who">${user.me.principal ?? 'No access control'}</span>
        ${authorization() && html`<button class="quiet" onClick=${signOut}>Sign out</button>`}
        <button class="quiet" aria-label="Switch between light and dark" onClick=${toggleTheme}>${icon('theme')}</button>
      </footer>
    </aside>
    <main ref=${main} tabindex="-1"><${View} key="${route.view}/${route.name}" ...${route} /></main>
    <${DialogOutlet} />`;
}

const showSignIn = error => render(html`<${SignIn} brand=${brand()} error=${error} start=${start} />`, document.body);

/** Asks who the user is. The first attempt omits the browser's credentials, so that it shows no dialog. */
async function start(credential) {
  Object.assign(user, credential);
  try {
    user.me = await get('api/whoami');
    // A password is not stored, because browsers write this storage to disk.
    if (user.key) sessionStorage.setItem('key', user.key);
    else sessionStorage.removeItem('key');
    render(html`<${Console} />`, document.body);
  } catch (error) {
    // A port that requires a certificate, or a proxy that requires a cookie, gives no response from Sluice.
    if (!error.isProblem && user.credentials === 'omit') return start({ credentials: 'same-origin' });
    const isExpected = error.status === 401 && !authorization() && user.credentials === 'omit';
    showSignIn(!isExpected && error.message);
  }
}

// Removing the views ends their requests. Otherwise, a forgotten tab would raise the alert credentials_refused.
document.addEventListener('refused', ({ detail }) => {
  showSignIn(detail);
  sessionStorage.removeItem('key');
  user.me = null;
});

document.documentElement.dataset.theme = localStorage.getItem('theme') ?? '';
start({});
