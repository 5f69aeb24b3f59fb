// The command line over any screen. Its hints come from the server's COMMAND DOCS.

import {
  Failure,
  Pairs,
  ask,
  escaped,
  infoOf,
  plain,
  present,
  readable,
  run,
  split,
  text,
  withEscapes,
} from './api.js';
import { $, dialog, explain, fill, h, number } from './dom.js';
import { databases } from './overview.js';
import { S, chooseDb, go, runDb, t } from './state.js';

const ELEMENTS_MAX = 100;
const BYTES_MAX = 4096;
/** @type {Parameters<typeof entry>[0][]} */
const log = [];
/** @type {string[]} */
const typed = [];
/** @type {Map<string, Promise<ArgumentDoc[]>>} */
const syntaxes = new Map();
/** @type {?string[]} */
let names = null;
/** @type {?Command[]} */
let transaction = null;

/**
 * Prints a reply as ochre-cli does. `limit.left` counts down the elements.
 * @param {Reply} value
 * @param {{ left: number, isCut: boolean }} limit
 * @param {string} indent
 * @returns {string}
 */
function format(value, limit, indent = '') {
  limit.left--;
  if (value instanceof Failure) return `(error) ${explain(value)}`;
  if (value instanceof Uint8Array) {
    const part = value.subarray(0, BYTES_MAX);
    return `"${readable(part) ?? withEscapes(part)}"${value.length > BYTES_MAX ? `… (${number(value.length)} B)` : ''}`;
  }
  if (value == null) return '(nil)';
  if (typeof value === 'string') return value.trimEnd();
  if (Number.isInteger(value) || typeof value === 'bigint') return `(integer) ${value}`;
  if (!Array.isArray(value)) return `(double) ${value}`;
  const lines = [];
  for (const [at, item] of value.entries()) {
    if (limit.left < 0) {
      limit.isCut = true;
      return lines.join(`\n${indent}`);
    }
    const label = `${at + 1}${value instanceof Pairs ? '#' : ')'} `;
    /** @param {Reply} it */
    const inner = it => format(it, limit, indent + ' '.repeat(label.length));
    lines.push(label + (value instanceof Pairs ? `${inner(value[at][0])} => ${inner(value[at][1])}` : inner(item)));
  }
  return lines.join(`\n${indent}`) || '(empty)';
}

/**
 * @param {ArgumentDoc} reply
 * @returns {string}
 */
function syntaxOf({ type, name, display_text: display = name, token, flags = [], arguments: inner = [] }) {
  let body = display;
  if (type === 'pure-token') body = '';
  else if (type === 'oneof') body = inner.map(syntaxOf).join('|');
  else if (type === 'block') body = inner.map(syntaxOf).join(' ');
  const once = [token, body].filter(Boolean).join(' ');
  const all = flags.includes('multiple') ? `${once} [${flags.includes('multiple_token') ? once : body} ...]` : once;
  return flags.includes('optional') ? `[${all}]` : all;
}

/**
 * The rest of the command's name, if it is still being typed, and the arguments that are missing.
 * @param {string} line
 */
async function hint(line) {
  names ??= await ask(['COMMAND', 'LIST']).then(
    ([all]) =>
      plain(all)
        .map(it => it.replace('|', ' ').toUpperCase())
        .sort(),
    () => [],
  );
  const upper = line.toUpperCase();
  const name =
    names.findLast(it => upper.startsWith(`${it} `) && !names?.some(other => other.startsWith(`${it} `))) ??
    (upper.trim() && names.find(it => it.startsWith(upper)));
  if (!name) return ['', ''];
  const full = name.replace(' ', '|').toLowerCase();
  if (!syntaxes.has(name))
    syntaxes.set(
      name,
      ask(['COMMAND', 'DOCS', full]).then(
        ([docs]) => plain(docs)[full]?.arguments ?? [],
        () => [],
      ),
    );
  const words = (await present(syntaxes.get(name))).map(it => [syntaxOf(it), !it.flags?.length]);
  const required = words.findIndex(([, isPlain]) => !isPlain) >>> 0;
  const missing = words
    .slice(Math.min(required, split(line.slice(name.length)).length))
    .map(([it]) => it)
    .join(' ');
  return [name.slice(line.length), (line.endsWith(' ') && line.length > name.length ? '' : ' ') + missing];
}

/**
 * A flush says how many keys it removes before it runs.
 * @param {string} name
 */
async function confirmFlush(name) {
  const [info] = await run([['INFO', 'keyspace']]);
  const keys =
    info instanceof Failure
      ? '?'
      : number(
          databases(infoOf(info))
            .filter(([db]) => name === 'FLUSHALL' || db === S.db)
            .reduce((sum, [, it]) => sum + Number(it.keys), 0),
        );
  return dialog(
    t('{0} removes {1} keys', name, keys),
    h('p', {}, [S.session?.label, location.host].filter(Boolean).join(', ')),
    t('Delete'),
  );
}

/**
 * Each request has a connection of its own, so the page keeps the database and the transaction.
 * @param {Uint8Array[]} words
 */
async function execute(words) {
  const name = text(words[0]).toUpperCase();
  if (/^FLUSH(ALL|DB)$/.test(name) && !(await confirmFlush(name))) return t('Cancelled');
  if (/^(MONITOR|[PS]?SUBSCRIBE)$/.test(name)) return new Failure(t('The screen Streams has the live tail.'));
  if (name === 'WATCH') return new Failure(t('WATCH needs a lasting connection. Use ochre-cli.'));
  if (name === 'MULTI' || name === 'DISCARD') {
    transaction = name === 'MULTI' ? [] : null;
    return 'OK';
  }
  if (transaction && name === 'SELECT') return new Failure(t('Select the database before MULTI.'));
  if (transaction && name !== 'EXEC') {
    transaction.push(words);
    return 'QUEUED';
  }
  if (name === 'SELECT' && words.length === 2 && /^\d+$/.test(text(words[1]))) {
    await chooseDb(Number(text(words[1])));
    return 'OK';
  }
  const commands = transaction ? [['MULTI'], ...transaction, words] : [words];
  transaction = null;
  const replies = await runDb(commands);
  const reply = replies.find(it => it instanceof Failure) ?? replies[replies.length - 1];
  // One word that is no command is a key to look for.
  if (words.length === 1 && reply instanceof Failure && /unknown command/.test(reply.message)) {
    prompt(false);
    go('keys', { find: escaped(words[0]) });
  }
  return reply;
}

/**
 * One command of the log, with its reply.
 * @param {{ line: string, reply: Reply, most: number }} it
 */
function entry(it) {
  const limit = { left: it.most, isCut: false };
  const output = h(
    'span',
    { class: it.reply instanceof Failure ? 'e' : typeof it.reply === 'number' && 'o' },
    `${format(it.reply, limit)}\n`,
  );
  const more = () => {
    it.most += 5 * ELEMENTS_MAX;
    prompt();
  };
  return [
    h('span', { class: 'p' }, `${it.line}\n`),
    output,
    limit.isCut && [h('button', { type: 'button', onclick: more }, t('Show more')), '\n'],
  ];
}

/**
 * The input, with history and completion. Its hints appear in `ghost`.
 * @param {Element} ghost
 */
function commandInput(ghost) {
  const input = h('input', {
    'aria-label': t('Command to run'),
    spellcheck: 'false',
    autocomplete: 'off',
    autocapitalize: 'off',
  });
  let completion = '';
  let back = typed.length;
  async function showHint() {
    const line = input.value;
    const [rest, missing] = await hint(line);
    if (input.value === line) {
      completion = rest;
      fill(ghost, h('i', {}, line), rest + missing);
    }
  }
  input.oninput = showHint;
  input.onkeydown = event => {
    const steps = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (event.key === 'Escape') return prompt(false);
    if (steps) {
      back = Math.max(0, Math.min(typed.length, back + steps));
      input.value = typed[back] ?? '';
    } else if (event.key === 'Tab' && !event.shiftKey && completion)
      input.value = `${input.value.toUpperCase()}${completion} `;
    else return;
    event.preventDefault();
    completion = '';
    showHint();
  };
  return input;
}

const sign = () => `${location.hostname}${S.db ? `[${S.db}]` : ''}${transaction ? '(TX)' : ''}>`;

// Shows the chosen database in the command line.
export const updateSign = () => document.getElementById('sign')?.replaceChildren(sign());

export function prompt(isOpen = true) {
  const box = Object.assign($('#cmd'), { hidden: !isOpen, ariaLabel: t('Command line') });
  if (!isOpen) return $('#main').focus({ preventScroll: true });
  const ghost = h('div', { class: 'ghost', 'aria-hidden': true });
  const input = commandInput(ghost);
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    const line = input.value.trim();
    if (!line || input.readOnly) return;
    typed.push(line);
    input.readOnly = true;
    const before = sign();
    const reply = await execute(split(line)).catch(error =>
      error instanceof Failure ? error : new Failure(explain(error)),
    );
    log.push({ line: `${before} ${line}`, reply, most: ELEMENTS_MAX });
    log.splice(0, log.length - 20);
    if (!box.hidden) prompt();
  }
  fill(
    box,
    log.length
      ? h('pre', { role: 'log' }, log.map(entry))
      : h('p', { class: 'd' }, t('Type a command, or the name of a key. Tab completes, Esc closes.')),
    h(
      'form',
      { onsubmit },
      h('span', { class: 'p', id: 'sign', 'aria-hidden': true }, sign()),
      h('div', { class: 'in' }, ghost, input),
      h('button', { type: 'button', onclick: () => prompt(false) }, t('Close')),
    ),
  );
  box.scrollTop = box.scrollHeight;
  input.focus();
}

// Forgets what the last user has typed and seen.
export function resetPrompt() {
  log.length = 0;
  typed.length = 0;
  names = null;
  transaction = null;
  $('#cmd').hidden = true;
  fill($('#cmd'));
}
