// @ts-check
// The page that asks for a Kafka user and password, an API key or a token.

/** @import { Markup } from './preact.js' */
import { html, useState } from './preact.js';

/**
 * What the page sends to say who its user is.
 * @typedef {object} Credential
 * @property {string | null} key An API key or a token.
 * @property {{ name: string, password: string } | null} login A Kafka user.
 * @property {RequestCredentials} credentials Whether the browser adds its certificate and its cookies.
 */

/**
 * Says why a text cannot be a key or a token. `fetch` would refuse it in the same way as a node that does not respond.
 * @param {string} key
 * @returns {string | null}
 */
function mistakeInKey(key) {
  const character = key.match(/[^!-~]|["'`]/u)?.[0];
  if (!character) return key ? null : 'Enter a password, an API key or a token.';
  if (/[\p{Quotation_Mark}`]/u.test(character)) return `The key or token has a quotation mark (${character}). Paste it without the quotes.`;
  const code = character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0');
  const name = /[\s\p{C}]/u.test(character) ? 'a space or an invisible character' : `the character ${character}`;
  return `The key or token has ${name} (U+${code}), which cannot be part of one. Copy it again. A password also needs its Kafka user.`;
}

/**
 * @param {{ brand: Markup, error: string | false, start: (credential: Credential) => void }} props
 * @returns {Markup}
 */
export function SignIn({ brand, error, start }) {
  const [mistake, setMistake] = useState(/** @type {string | null} */ (null));
  /** @param {SubmitEvent & { target: HTMLFormElement }} event */
  const submit = event => {
    event.preventDefault();
    const fields = new FormData(event.target);
    const name = String(fields.get('user')).trim();
    const secret = String(fields.get('key'));
    const mistakeInName = name.includes(':') ? 'The name of a Kafka user cannot have a colon here.' : null;
    const found = name ? mistakeInName : mistakeInKey(secret.trim());
    setMistake(found);
    if (found) return;
    if (name) start({ key: null, login: { name, password: secret }, credentials: 'omit' });
    else start({ key: secret.trim(), login: null, credentials: 'omit' });
  };
  const message = mistake || error;
  return html`
    <form class="card sign-in" onSubmit=${submit}>
      ${brand}
      <h1>Sign in</h1>
      <label>Kafka user<input name="user" autocomplete="username" autocapitalize="none" placeholder="Leave empty for a key or a token" /></label>
      <label>Password, API key or token<input name="key" type="password" autocomplete="current-password" required autofocus /></label>
      <p class="faint">A key or a token is kept until you close this tab, and a password until you reload it.</p>
      ${message && html`<p class="error" role="alert">${message}</p>`}
      <button class="primary">Sign in</button>
      <button type="button" class="quiet" onClick=${() => start({ key: null, login: null, credentials: 'same-origin' })}>
        Use the browser's certificate
      </button>
    </form>`;
}
