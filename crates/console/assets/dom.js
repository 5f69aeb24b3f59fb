// Elements, numbers, tables, dialogs and regions. Text only ever becomes text nodes.

import { Failure, escaped, present, shown } from './api.js';
import { S, t } from './state.js';

/**
 * An element that must be on the page.
 * @param {string} selector
 * @returns {HTMLElement}
 */
export const $ = selector => present(/** @type {?HTMLElement} */ (document.querySelector(selector)));

/**
 * @param {Content} child
 * @returns {child is Node | string}
 */
const isThere = child => child != null && child !== false && child !== '';

/**
 * @param {Element} element
 * @param {...Content} children
 */
export const fill = (element, ...children) => element.replaceChildren(...children.flat(9).filter(isThere));

/**
 * Creates an element. `css` sets styles, and `on...` adds a listener.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {...Content} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, props, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value == null || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
    else if (name === 'css') Object.entries(value).forEach(([key, it]) => element.style.setProperty(key, it));
    else element.setAttribute(name, value === true && !name.startsWith('aria') ? '' : String(value));
  }
  fill(element, children);
  return element;
}

const formats = [0, 1, 2].map(
  digits => new Intl.NumberFormat('en-US', { minimumFractionDigits: digits, maximumFractionDigits: digits }),
);

/**
 * @param {number} value
 * @param {number} digits
 */
export const number = (value, digits = 0) => formats[digits].format(value);

/** @param {number} value */
export function big(value) {
  if (S.lang === 'zh' && value >= 1e4) return `${number(value / 1e4, value < 1e6 ? 1 : 0)} 万`;
  if (value >= 1e6) return `${number(value / 1e6, value < 1e7 ? 1 : 0)} M`;
  return value >= 1e4 ? `${number(value / 1e3)} k` : number(value);
}

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(3, Math.max(0, Math.floor(Math.log2(bytes) / 10)));
  const value = bytes / 1024 ** power;
  return `${number(value, power === 3 ? 2 : Number(power > 0 && value < 10))} ${['B', 'KB', 'MB', 'GB'][power]}`;
}

/** @param {number} us */
export function micros(us) {
  if (us < 1000) return `${number(us)} µs`;
  return us < 1e6 ? `${number(us / 1000, us < 1e5 ? 1 : 0)} ms` : `${number(us / 1e6, 1)} s`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 120) return t('{0} s', number(seconds));
  if (seconds < 7200) return t('{0} min', number(seconds / 60));
  return seconds < 172800 ? t('{0} h', number(seconds / 3600)) : t('{0} d', number(seconds / 86400));
}

/**
 * A time in the browser's zone, as 2026-12-31 08:00:00.000; null if it is out of range.
 * @param {number} ms
 * @returns {?string}
 */
export function moment(ms) {
  const local = new Date(ms - 60000 * new Date(ms).getTimezoneOffset());
  return local.toJSON()?.replace('T', ' ').slice(0, -1) ?? null;
}

// The name of the browser's zone, such as UTC+8.
export function zone() {
  const minutes = -new Date().getTimezoneOffset();
  const hours = `${minutes < 0 ? '-' : '+'}${Math.trunc(Math.abs(minutes) / 60)}`;
  return `UTC${minutes ? hours : ''}${minutes % 60 ? `:${Math.abs(minutes % 60)}` : ''}`;
}

/** @param {number} unix */
const iso = unix => present(moment(unix * 1000));

/**
 * @param {number} unix
 * @param {boolean} hasSeconds
 */
export const clock = (unix, hasSeconds = true) => iso(unix).slice(11, hasSeconds ? 19 : 16);

/** @param {number} unix */
export const date = unix => (iso(unix).slice(0, 10) === iso(S.now).slice(0, 10) ? clock(unix) : iso(unix).slice(0, 19));

/** @param {Content} value */
export const mono = value => h('span', { class: 'm' }, value);

/** @param {Content} value */
export const dim = value => h('span', { class: 'dim' }, value);

/** @param {number} share */
export const bar = share =>
  h('span', { class: 'bar', role: 'img', 'aria-label': `${number(100 * share)} %`, css: { width: `${100 * share}%` } });

/** @param {string} colour */
export const chip = colour => h('i', { class: 'chip', css: { '--c': `var(--${colour})` } });

/**
 * @param {string} label
 * @param {() => unknown} onclick
 * @param {string} kind
 */
export const button = (label, onclick, kind = 'alt') => h('button', { type: 'button', class: kind, onclick }, label);

/**
 * @param {'h1' | 'h2' | 'h3'} tag
 * @param {Content} title
 * @param {string} [note]
 * @param {...Content} tools
 */
export const heading = (tag, title, note, ...tools) =>
  h(
    'div',
    { class: 'hd' },
    h(tag, {}, title),
    note && h('p', {}, note),
    tools.length > 0 && h('span', { class: 'sp' }),
    tools,
  );

/**
 * @param {string} title
 * @param {...Content} rest
 */
export const notice = (title, ...rest) => h('div', { class: 'state' }, h('p', {}, h('b', {}, title)), rest);

/** @param {Caller} origin */
export const by = ({ user, addr, name }) => (addr ? [name, user, addr].filter(Boolean).join(', ') : '');

/**
 * A table. Each column is a title, or a title and a class.
 * @param {Column[]} columns
 * @param {Content[][]} rows
 */
export function table(columns, rows) {
  const all = columns.map(column => [column].flat());
  /** @param {string[]} column */
  const head = ([title, kind]) => (title ? h('th', { scope: 'col', class: kind }, title) : h('td', { class: kind }));
  /** @param {Content[]} cells */
  const row = cells =>
    h(
      'tr',
      {},
      cells.map((cell, at) => h('td', { class: all[at][1] }, cell)),
    );
  return h(
    'table',
    {},
    all.some(([title]) => title) && h('thead', {}, h('tr', {}, all.map(head))),
    h('tbody', {}, rows.map(row)),
  );
}

/**
 * A table that scrolls sideways on a phone.
 * @param {string} label
 * @param {Column[]} columns
 * @param {Content[][]} rows
 */
export const wide = (label, columns, rows) =>
  h('div', { class: 'scroll', role: 'group', tabindex: 0, 'aria-label': label }, table(columns, rows));

/**
 * An item of a tree that can be opened.
 * @param {string} id Lets the item keep the focus when the tree is drawn again.
 * @param {Content} label
 * @param {Content} tools
 * @param {Content} inner False while the item is closed.
 * @param {() => unknown} toggle
 */
export function branch(id, label, tools, inner, toggle) {
  function onclick() {
    head.ariaBusy = 'true';
    toggle();
  }
  const head = h('button', { id, class: 'fold', 'aria-expanded': String(inner !== false), onclick }, label);
  return h('li', {}, h('div', {}, head, tools), inner && h('section', {}, inner));
}

/**
 * The state for a failed request. For a missing permission it names the ACL rule.
 * @param {Error} error
 */
export function failed(error) {
  if (!(error instanceof Failure)) {
    if (!isOffline(error)) throw error;
    return notice(t('The server does not answer'));
  }
  if (!error.message.startsWith('NOPERM')) return notice(explain(error));
  return notice(t('You do not have permission for this'), h('p', {}, error.message), advice(error));
}

/**
 * The command that grants a missing permission, if the error names one.
 * @param {Failure} error
 */
function advice(error) {
  const command = error.message.match(/'([^']+)' command/)?.[1];
  const key = error.command.find(word => word instanceof Uint8Array);
  const isRead = key && /key/.test(error.message) && !['EVAL', 'UNLINK', 'RENAMENX'].includes(String(error.command[0]));
  const rule = command ? `+${command}` : isRead && `"%R~${escaped(key.subarray(0, 200))}"`;
  return (
    rule && [
      h('p', {}, t('An administrator can grant it with:')),
      h('code', { class: 'sh' }, `ACL SETUSER ${S.session?.user} ${rule}`),
    ]
  );
}

/** @param {Error} error */
export const isOffline = error => error instanceof TypeError && /fetch|network|load failed/i.test(error.message);

/** @param {unknown} error */
export function explain(error) {
  if (!(error instanceof Error)) return String(error);
  const [code, , address] = error.message.split(' ');
  if (code === 'CUT') return t('The reply was larger than 8 MB, or took longer than a minute.');
  if (code === 'MOVED' || code === 'ASK') return t('Node {0} has this key.', address);
  return isOffline(error) ? t('The server does not answer') : error.message.replace(/ script: \w{40}, on @.*/, '');
}

/** @type {Set<Region>} */
const regions = new Set();

/**
 * An element whose content comes from the server. It is loaded again after `seconds`, if given.
 * @param {(element: Region) => Promise<Content>} load
 * @param {number} seconds
 */
export function region(load, seconds = 0) {
  const placeholder = h('p', { class: 'wait' }, t('Loading…'));
  const element = /** @type {Region} */ (h('div', { class: 'region', 'aria-busy': true }, placeholder));
  let turn = 0;
  element.reload = async () => {
    const mine = ++turn;
    element.due = Infinity;
    let wait = seconds;
    const content = await load(element).catch(error => {
      if (isOffline(error)) wait = 2;
      // The last content stays while the connection is lost.
      return isOffline(error) && !element.hasAttribute('aria-busy') ? [...element.childNodes] : failed(error);
    });
    if (mine !== turn) return;
    const focus = element.contains(document.activeElement) && document.activeElement?.id;
    const scroller = () => element.querySelector('pre, .box, .scroll');
    const { scrollLeft = 0, scrollTop = 0 } = scroller() ?? {};
    fill(element, content);
    scroller()?.scrollTo(scrollLeft, scrollTop);
    if (focus) document.getElementById(focus)?.focus({ preventScroll: true });
    element.removeAttribute('aria-busy');
    element.due = wait ? performance.now() + 1000 * wait : Infinity;
  };
  regions.add(element);
  element.reload();
  return element;
}

// Reloads the regions that are due, but none in which the user is working.
export function refreshRegions() {
  for (const element of regions) {
    const active = document.activeElement;
    const selection = getSelection();
    const isInUse =
      (element.contains(active) && !active?.id) ||
      element.querySelector('td details[open]') ||
      (selection && !selection.isCollapsed && element.contains(selection.anchorNode));
    if (!element.isConnected) regions.delete(element);
    else if (element.due <= performance.now() && !isInUse) element.reload();
  }
}

/**
 * A labelled input. `props.tag` selects a textarea or a select.
 * @param {string} label
 * @param {Props & { tag?: 'input' | 'textarea' | 'select' }} props
 * @param {...Content} children
 */
export const field = (label, { tag = 'input', value = '', ...props } = {}, ...children) => {
  const input = h(tag, { spellcheck: 'false', autocomplete: 'off', autocapitalize: 'off', ...props }, children);
  if (tag !== 'select') input.value = String(value ?? '');
  return Object.assign(h('label', { class: 'field' }, h('span', {}, label), input), { input });
};

/**
 * Opens a dialog. `act` runs on confirmation; if it fails, the dialog stays and shows why. Resolves
 * to whether it has succeeded.
 * @param {string} title
 * @param {Content} content
 * @param {string} action
 * @param {() => Promise<unknown>} act
 * @param {{ canStop?: boolean }} options Whether `act` ends by itself when the dialog is cancelled.
 * @returns {Promise<boolean>}
 */
export function dialog(title, content, action, act = async () => {}, { canStop = false } = {}) {
  const id = `dialog-${document.querySelectorAll('dialog').length}`;
  const error = h('p', { class: 'red', role: 'alert', hidden: true });
  const detail = h('div');
  const confirm = h('button', { class: 'act' }, action);
  const cancel = button(t('Cancel'), () => box.close());
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    confirm.disabled = true;
    // A request that is on its way cannot be taken back.
    cancel.disabled = !canStop;
    try {
      await act();
      box.close('done');
    } catch (failure) {
      Object.assign(error, { hidden: false, textContent: explain(failure) });
      fill(
        detail,
        failure instanceof Failure && (failure.message.startsWith('NOPERM') ? advice(failure) : failure.detail),
      );
      confirm.disabled = false;
      cancel.disabled = false;
    }
  }
  const box = h(
    'dialog',
    { 'aria-labelledby': id, oncancel: event => cancel.disabled && event.preventDefault() },
    h(
      'form',
      { onsubmit },
      h('h2', { id }, title),
      content,
      error,
      detail,
      h('div', { class: 'more' }, cancel, confirm),
    ),
  );
  document.body.append(box);
  box.showModal();
  return new Promise(resolve =>
    box.addEventListener('close', () => {
      box.remove();
      if (box.returnValue === 'done') $('#say').textContent = t('Done');
      resolve(box.returnValue === 'done');
    }),
  );
}

/**
 * The command line for some words, as ochre-cli takes it.
 * @param {Command} words
 */
export const commandLine = words =>
  words
    .map(word =>
      word instanceof Uint8Array && !/^[\w:.{}/@-]+$/.test(shown(word))
        ? `"${escaped(word.subarray(0, 300))}"`
        : shown(word),
    )
    .join(' ');
