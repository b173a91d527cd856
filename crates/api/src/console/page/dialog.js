// @ts-check
// The dialogs of all actions. A dialog belongs to the page and not to its button, because an action usually removes
// the row that has the button. It keeps what was true when it was opened, so that it sends what it has asked about.

import { curl, isTeam, sendOnce, user } from './data.js';
import { Copy, fieldValue } from './parts.js';
import { html, useLayoutEffect, useRef, useState } from './preact.js';

/** @import { Failure, ApiRequest } from './data.js' */
/** @import { Markup } from './preact.js' */

/**
 * @typedef {object} DialogProps
 * @property {string} label The text of the button that sends the request.
 * @property {string} question
 * @property {string} path
 * @property {string} [method]
 * @property {(fields: Record<string, string>) => object | string} [body] Makes the request's body from the named fields among the children.
 * @property {(response: any) => string | void} [done] Describes the response, or throws if it is a failure. Without a text, the dialog closes.
 * @property {ApiRequest['precondition']} [precondition] The headers with which the node refuses the request if its target has changed.
 * @property {boolean} [danger]
 * @property {boolean} [isIncomplete] Whether the request cannot be sent yet.
 * @property {Record<string, string>} [inputs] For each field of the API, the name of its input, if that is another.
 * @property {(path: string, request: ApiRequest) => Promise<any>} [run] Replaces `sendOnce`. *Stop waiting* aborts the request's signal.
 * @property {Markup} [children]
 */

/** @param {Markup} dialog `null` removes the open one. */
const show = dialog => document.dispatchEvent(new CustomEvent('dialog', { detail: dialog }));

/** The place of the open dialog. The page has it once. */
export function DialogOutlet() {
  const [dialog, setDialog] = useState(null);
  useLayoutEffect(() => {
    /** @param {any} event */
    const replace = event => setDialog(event.detail);
    document.addEventListener('dialog', replace);
    return () => document.removeEventListener('dialog', replace);
  }, []);
  return html`<div>${dialog}</div>`;
}

/**
 * A button that opens its child: a component that keeps the state of a form, and returns a `Dialog`.
 * @param {{label: string, danger?: boolean, children: Markup}} props
 */
export function DialogButton({ label, danger, children }) {
  // On the client port, the rights depend on the group or the queue, and an error names those that are missing.
  const isAllowed = isTeam() || user.me.admin === 'write' || user.me.access !== 'enforce';
  return html`
    <button class=${danger ? 'danger' : ''} disabled=${!isAllowed} title=${isAllowed ? '' : 'This needs admin = "write"'}
      onClick=${() => show(children)}>${label}</button>`;
}

/**
 * A button with a dialog that needs no state of its own.
 * @param {DialogProps} props
 */
export const Action = props => html`<${DialogButton} label=${props.label} danger=${props.danger}><${Dialog} ...${props} /><//>`;

/** The ways in which an error names a field: `topics`, "recover": true, "start": {…} and start.offsets. */
const FIELD = /(`[^`]+`|"\w+": (?:true|\{[^}]*\})|\bstart\.\w+)/;

/**
 * Returns the label of the input for a field of the API, such as `topics[1]` or `start.group`.
 * @param {HTMLFormElement} form
 * @param {string} field
 */
function labelOf(form, field) {
  /** @type {Record<string, string>} */
  const inputs = JSON.parse(form.dataset.inputs ?? '{}');
  const parts = field.split(/[.[\]]+/).filter(Boolean);
  const names = [field, ...parts.reverse()].map(name => inputs[name] ?? name);
  const input = names.map(name => form.querySelector(`label [name="${CSS.escape(name)}"]`)).find(Boolean);
  // A remark in brackets is not part of the name.
  const text = [...(input?.closest('label')?.childNodes ?? [])].find(node => node instanceof Text);
  return text?.data.replace(/ \(.*/, '');
}

/**
 * Shows an error within a form. It calls fields by their labels, because the user has not seen the request.
 * @param {{error: Failure}} props
 */
export function FormError({ error }) {
  const element = useRef();
  const [form, setForm] = useState(null);
  useLayoutEffect(() => {
    setForm(element.current.closest('form'));
    element.current.scrollIntoView({ block: 'nearest' });
  }, []);
  const sentences = error.fields?.map(({ field, message }) => `\`${field || 'body'}\` ${message}.`) ?? [error.message];
  /** @type {(part: string, index: number) => Markup} */
  const withLabel = (part, index) => {
    if (index % 2 === 0) return part;
    const label = form && labelOf(form, part.match(/[\w.[\]-]+/)?.[0] ?? '');
    return label ? html`<em>${label}</em>` : html`<code>${part.replaceAll('`', '')}</code>`;
  };
  const parts = sentences.join(' ').split(FIELD);
  return html`<p class="error" role="alert" ref=${element}>${parts.map(withLabel)}</p>`;
}

/**
 * Asks a question, sends the request, and shows its result until the user closes it.
 * @param {DialogProps} props
 */
export function Dialog({ label, question, method = 'POST', path, body, done, precondition, danger, isIncomplete, inputs, run = sendOnce, children }) {
  const dialog = useRef();
  const running = useRef();
  const view = useRef(location.hash);
  const [fields, setFields] = useState({});
  const [{ isBusy, isStopping, result, error }, setState] = useState({});
  useLayoutEffect(() => {
    // A question belongs to its view, which the browser's Back leaves. The result of a running request must still be shown.
    const leave = () => !running.current && location.hash !== view.current && show(null);
    addEventListener('hashchange', leave);
    dialog.current.showModal();
    return () => {
      removeEventListener('hashchange', leave);
      running.current?.abort();
    };
  }, []);
  // The button that had the focus is gone or disabled by now.
  useLayoutEffect(() => void (result && dialog.current.querySelector('.close').focus()), [result]);
  const request = () => ({ method, body: body?.(fields), precondition });
  /** @param {{target: HTMLInputElement}} event */
  const input = ({ target }) => setFields((/** @type {object} */ old) => ({ ...old, [target.name]: fieldValue(target) }));
  /** @param {Event} event */
  const submit = async event => {
    event.preventDefault();
    running.current = new AbortController();
    setState({ isBusy: true });
    const { signal } = running.current;
    const outcome = await run(path, { ...request(), signal })
      .then(response => ({ result: done?.(response) }))
      .catch(error => ({ error }));
    running.current = null;
    // `done` may have opened another view.
    view.current = location.hash;
    setState(outcome);
    if ('result' in outcome && !outcome.result) dialog.current?.close();
    document.dispatchEvent(new Event('changed'));
  };
  // While a request runs, closing only stops the wait: the user must still learn what has happened.
  const closed = () => {
    if (!running.current) return show(null);
    running.current.abort();
    setState({ isBusy: true, isStopping: true });
    dialog.current.showModal();
  };
  return html`
    <dialog ref=${dialog} aria-label=${question} onclose=${closed}>
      <form onSubmit=${submit} onInput=${input} data-inputs=${JSON.stringify(inputs ?? {})}>
        <h2>${result ?? question}</h2>
        ${!result && html`<fieldset disabled=${isBusy}>${children}</fieldset>`}
        ${error && html`<${FormError} error=${error} />`}
        <div class="actions">
          ${!result && html`<${Copy} value=${curl(path, request())} />`}
          <button type="button" class="close" autofocus=${!body} onClick=${() => dialog.current.close()}>
            ${isStopping ? 'Stopping…' : isBusy ? 'Stop waiting' : result || error ? 'Close' : 'Back'}
          </button>
          ${!result && html`<button class="primary ${danger ? 'danger' : ''}" disabled=${isBusy || isIncomplete}>${label}</button>`}
        </div>
      </form>
    </dialog>`;
}
