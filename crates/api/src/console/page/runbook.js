// Shows docs/operate/runbook.md of this release. It knows only the Markdown that this file uses.

import { link, send } from './data.js';
import { Card, Page, Table } from './parts.js';
import { html, useEffect, useState } from './preact.js';

const anchor = heading => heading.toLowerCase().replaceAll(' ', '-');

/** Links to other pages of the documentation become plain text. */
const inline = text =>
  text.split(/(`[^`]+`|\*+[^*]+\*+|\[.+?\]\([^)]+\))/).map((part, index) => {
    if (index % 2 === 0) return part;
    if (part[0] === '`') return html`<code>${part.slice(1, -1)}</code>`;
    if (part[0] === '*') return html`<strong>${part.replaceAll('*', '')}</strong>`;
    const [, label, target] = part.match(/\[(.+)\]\((.+)\)/);
    return target[0] === '#' ? html`<a href=${link('runbook', target.slice(1))}>${inline(label)}</a>` : inline(label);
  });

function block(text) {
  const lines = text.split('\n');
  if (text.startsWith('```')) return html`<pre>${lines.slice(1, -1).join('\n')}</pre>`;
  if (/^(-|\d+\.) /.test(text)) return html`<ul>${lines.map(line => html`<li>${inline(line.replace(/^\S+ /, ''))}</li>`)}</ul>`;
  if (text[0] !== '|') return html`<p>${inline(text)}</p>`;
  const [headings, , ...rows] = lines.map(line => line.split('|').slice(1, -1));
  return html`<${Table} rows=${rows} columns=${headings.map((name, index) => [name, row => inline(row[index])])} />`;
}

export function Runbook({ name }) {
  const [text, setText] = useState('');
  useEffect(() => {
    send('console/runbook.md')
      .then(response => response.text())
      .then(setText, error => setText(`\n## ${error.message}`));
  }, []);
  const sections = text
    .split(/\n###? /)
    .slice(1)
    .map(section => section.trim().split('\n\n'))
    .filter(section => section.length > 1);
  const chosen = sections.find(([heading]) => anchor(heading) === anchor(name));
  return chosen
    ? html`
        <${Page} title=${chosen[0]} parent="runbook" sources=${[]}><article class="card">${chosen.slice(1).map(block)}</article><//>`
    : html`
        <${Page} title="Runbook" sources=${[]}>
          <${Card}><${Table} rows=${sections} empty="" columns=${[
            ['Alert', ([heading]) => html`<a href=${link('runbook', heading)}>${heading}</a>`, 'name'],
            ['Meaning', ([, first = '']) => inline(first.split(/(?<=\.) /)[0]), 'wide prose'],
          ]} /><//>
        <//>`;
}
