// The console's frame: login, header, routing, and the poll that feeds the timeline.
//
// api.js speaks to the server, state.js holds what all screens share, and dom.js and timeline.js draw.
// Each screen is one module with one function, which returns its elements. Parts that come from the
// server are regions (dom.js), so a screen is never redrawn under the user's hands.

import { access } from './access.js';
import { Failure, ask, denied, hooks, infoOf, logIn, plain, post, present, repliesOf, text } from './api.js';
import { $, button, clock, dialog, duration, explain, field, fill, h, isOffline, refreshRegions } from './dom.js';
import { indexes } from './indexes.js';
import { keys } from './keys.js';
import { latency } from './latency.js';
import { nodes } from './nodes.js';
import { overview } from './overview.js';
import { prompt, resetPrompt, updateSign } from './prompt.js';
import { recovery } from './recovery.js';
import { settings } from './settings.js';
import { S, chooseDb, go, store, t } from './state.js';
import { streams } from './streams.js';
import { paint, sampleOf, step, strip } from './timeline.js';

// Findings, events and INFO are asked for in every third poll.
const SLOW_EVERY = 3;
const MAIN_SCREENS = 5;
// The time without an answer after which the server counts as lost.
const SILENCE_MS = 5000;

/**
 * Each screen's id, function, name, and short name for a phone.
 * @returns {[string, () => Content, string, string?][]}
 */
const screens = () => [
  ['overview', overview, t('Overview')],
  ['keys', keys, t('Keys')],
  ['latency', latency, t('Latency')],
  ['nodes', nodes, t('Nodes and clients'), t('Nodes')],
  ['recovery', recovery, t('Recovery')],
  ['streams', streams, t('Streams')],
  ['indexes', indexes, t('Indexes')],
  ['settings', settings, t('Settings')],
  ['access', access, t('Access')],
  ['more', more, t('More')],
];

const changesLeft = () => Math.max(0, (present(S.session).changesUntil - performance.now()) / 1000);
const changesLabel = () => (changesLeft() ? t('Changes allowed: {0}', duration(changesLeft())) : t('Allow changes'));
const toggleChanges = () =>
  loadSession(changesLeft() ? 'forbid-changes' : 'allow-changes').then(
    () => (S.screen === 'more' ? draw() : keepingFocus(header)),
    showLost,
  );

function more() {
  const links = screens()
    .slice(MAIN_SCREENS, -1)
    .map(([id, , name]) => h('a', { href: `#${id}` }, name));
  const actions = [
    button(t('Command line'), () => prompt(), ''),
    button(changesLabel(), toggleChanges, ''),
    button(t('Log out {0}', present(S.session).user), () => post('logout').then(() => login(), showLost), ''),
  ];
  return h(
    'div',
    { class: 'page' },
    h('h1', { class: 'sr' }, t('More')),
    h(
      'ul',
      { class: 'menu' },
      [...links, ...actions].map(it => h('li', {}, it)),
    ),
  );
}

/**
 * Runs `change`, and gives the focus back to the element with the same id.
 * @param {() => void} change
 */
function keepingFocus(change) {
  const id = document.activeElement?.id;
  change();
  if (id && document.activeElement === document.body) document.getElementById(id)?.focus({ preventScroll: true });
}

/**
 * The links to the screens. A phone's footer has only the main ones, with short names.
 * @param {boolean} isFooter
 */
function screenLinks(isFooter) {
  const canRestore = S.findings?.some(it => it.rule === 'mass-deletion' && it.severity === 'action');
  return screens().map(([id, , name, short], at) => {
    const isExtra = at >= MAIN_SCREENS && id !== 'more';
    if (isFooter && isExtra) return null;
    const props = {
      href: `#${id}`,
      id: `${isFooter ? 'foot' : 'tab'}-${id}`,
      class: isExtra && 'extra',
      'aria-current': S.screen === id && 'page',
    };
    return h(
      'a',
      props,
      (isFooter && short) || name,
      id === 'recovery' && canRestore && h('i', { 'aria-hidden': true }),
    );
  });
}

/**
 * A button that sets the language or the theme.
 * @param {'lang' | 'theme'} name
 * @param {string} value
 * @param {string} words
 * @param {Props} props
 */
function choice(name, value, words, props = {}) {
  function onclick() {
    store(name, value);
    if (S.session) draw();
    else login();
  }
  return h('button', { id: name, ...props, onclick }, words);
}

// The part of the header that needs a session.
function serverAndTabs() {
  const { role, tcp_port: port } = S.info;
  const uptime = Number(S.info.uptime_in_seconds);
  const address = port ? `${location.hostname}:${port}` : location.hostname;
  const state = role === 'master' ? t('primary, up {0}', duration(uptime)) : t('replica, up {0}', duration(uptime));
  return [
    S.session?.label && h('span', { class: 'label' }, S.session.label),
    h('div', { class: 'who' }, h('b', {}, address), role && h('span', {}, state)),
    h('nav', { class: 'tabs', 'aria-label': t('Sections') }, screenLinks(false)),
    h('span', { class: 'sp hide' }),
    h(
      'button',
      { class: 'ask', id: 'ask', onclick: () => prompt() },
      h('span', {}, t('Command or key')),
      h('kbd', {}, '/'),
    ),
  ];
}

function header() {
  document.documentElement.lang = S.lang === 'zh' ? 'zh-CN' : 'en';
  document.documentElement.dataset.theme = S.theme;
  $('#skip').textContent = t('Skip to content');
  const switches = [
    S.session &&
      h(
        'button',
        { id: 'changes', class: changesLeft() ? 'wide armed' : 'wide', onclick: toggleChanges },
        changesLabel(),
      ),
    S.lang === 'zh' ? choice('lang', 'en', 'English', { lang: 'en' }) : choice('lang', 'zh', '中文', { lang: 'zh-CN' }),
    S.theme === 'dark' ? choice('theme', 'light', t('Light')) : choice('theme', 'dark', t('Dark')),
  ];
  fill(
    $('#top'),
    h('span', { class: 'logo' }, h('img', { src: 'icon.svg', alt: '' }), 'Ochre'),
    S.session ? serverAndTabs() : h('span', { class: 'sp' }),
    h('div', { class: 'set' }, switches),
  );
  $('#foot').ariaLabel = t('Sections');
  fill($('#foot'), screenLinks(true));
  $('#foot').hidden = $('#strip').hidden = !S.session;
}

function drawScreen() {
  const [, render, name] = present(screens().find(([id]) => id === S.screen));
  document.title = `${name} - ${location.hostname} - Ochre`;
  fill($('#main'), h('p', { class: 'lost', id: 'lost', role: 'alert', hidden: true }), render());
  showLost();
}

// The timeline has changed. Only two screens depend on it.
function retime() {
  keepingFocus(() => {
    strip(!['overview', 'latency'].includes(S.screen), retime);
    if (['overview', 'latency'].includes(S.screen)) {
      const period = S.selection && `?from=${Math.floor(S.selection[0])}&to=${Math.ceil(S.selection[1])}`;
      history.replaceState(null, '', `#${S.screen}${period || ''}`);
      drawScreen();
    }
  });
  paint();
  if (!S.samples.length) poll(false);
}

function draw() {
  keepingFocus(() => {
    header();
    strip(!['overview', 'latency'].includes(S.screen), retime);
    drawScreen();
  });
  paint();
}

async function route() {
  const [id, query] = location.hash.slice(1).split(/\?(.*)/s);
  if (!S.session) return;
  // An open dialog must not go on in another database.
  document.querySelectorAll('dialog').forEach(it => it.close());
  S.screen = screens().some(([known]) => known === id) ? id : 'overview';
  S.query = new URLSearchParams(query);
  const [from, to, db] = ['from', 'to', 'db'].map(name => parseInt(S.query.get(name) ?? ''));
  if (from < to && from > S.now - 172800 && from < S.now) {
    const span = [900, 3600, 86400, 172800].find(it => it >= S.now - from);
    Object.assign(S, { selection: [from, Math.min(to, S.now)] }, span !== S.span && { span, samples: [] });
    await poll(false);
  }
  // A link to a database that the user may not select must not show the key of another one.
  if (db >= 0) await chooseDb(db).catch(() => S.query.delete('key'));
  if (!S.session) return;
  draw();
  scrollTo(0, 0);
}

/** @param {Error} [error] */
function showLost(error) {
  if (error && !isOffline(error) && !(error instanceof Failure)) throw error;
  if (error) S.isLost = true;
  document.body.classList.toggle('is-lost', S.isLost);
  const banner = document.getElementById('lost');
  const words = S.isLost
    ? t('The server does not answer. Showing data from {0}, and trying again.', clock(S.now))
    : (S.refusal ?? '');
  if (banner && banner.textContent !== words) Object.assign(banner, { hidden: !words, textContent: words });
}

/** @param {boolean} isFull */
async function pollRecorder(isFull) {
  // The newest sample may still be growing, so it is fetched again.
  const span = S.span;
  const kept = S.samples.slice(0, -1);
  const since = Math.floor(kept.at(-1)?.time ?? (S.samples.length ? 0 : Math.max(0, S.now - span - 3600)));
  /** @type {[['RECORDER', 'FINDINGS'], ['RECORDER', 'EVENTS', number]] | []} */
  const slow = isFull
    ? [
        ['RECORDER', 'FINDINGS'],
        ['RECORDER', 'EVENTS', S.events.length ? 20 : 2000],
      ]
    : [];
  const [{ now, samples }, findings, events] = plain(await ask(['RECORDER', 'SAMPLES', step(), since], ...slow));
  S.now = now;
  if (span === S.span) S.samples = [...kept, ...samples.map(sampleOf)].filter(it => it.time >= now - span - 60);
  if (findings && events) {
    S.findings = findings;
    const older = S.events.filter(it => it.id < (events.at(-1)?.id ?? 0));
    S.events = [...events, ...older].slice(0, 2000);
  }
}

/** @type {Promise<unknown> | null} */
let pendingInfo = null;

// A pause may begin just before INFO is sent. So the wait has a limit, and the next poll finds the pause.
function refreshInfo() {
  pendingInfo ??= ask(['INFO'])
    .then(([reply]) => (S.info = infoOf(reply)))
    .finally(() => (pendingInfo = null));
  return Promise.race([pendingInfo, new Promise(resolve => setTimeout(resolve, SILENCE_MS))]);
}

/**
 * Returns when the answers are in. A refusal, such as BUSY, is shown above the screen.
 * @param {boolean} isFull
 */
async function poll(isFull) {
  const recorder = pollRecorder(isFull).then(
    () => (S.recorderFailure = null),
    error => {
      if (!error.message.startsWith('NOPERM')) throw error;
      S.recorderFailure = error;
      S.now = Date.now() / 1000;
    },
  );
  // RECORDER answers during CLIENT PAUSE ALL. INFO would wait, and the page with it.
  const isPaused = () => S.findings?.some(it => it.title[1] === 'All commands wait in a pause');
  const pollInfo = async () => isFull && !isPaused() && refreshInfo();
  const steps = [recorder, recorder.then(pollInfo, pollInfo)];
  const limits = () => S.info.maxmemory && `${S.info.maxmemory} ${S.info.maxdisk}`;
  const before = limits();
  // A stopped process still accepts connections.
  const silence = setTimeout(() => {
    S.isLost = true;
    showLost();
    paint();
  }, SILENCE_MS);
  const errors = (await Promise.allSettled(steps).finally(() => clearTimeout(silence)))
    .map(it => it.status === 'rejected' && it.reason)
    .filter(it => it && !it.message.startsWith('NOPERM'));
  S.isLost = errors.some(error => !(error instanceof Failure) || error.message === 'CUT');
  if (isFull) S.refusal = isPaused() ? t('All commands wait in a pause') : errors[0] && explain(errors[0]);
  if (!S.session) return;
  showLost(errors.find(error => !(error instanceof Failure)));
  if (isFull) keepingFocus(header);
  if (S.screen === 'overview' && before != null && before !== limits()) keepingFocus(drawScreen);
  paint();
}

// Returns false if nobody is logged in, and then whether the server needs no password.
async function loadSession(action = 'session') {
  const response = await post(action);
  if (response.headers.get('Content-Type')?.startsWith('text/'))
    return [false, (await response.text()).trim() === 'open'];
  const [[user, label, seconds]] = /** @type {[Bulk, Bulk, number][]} */ (await repliesOf(response));
  S.session = { user: text(user), label: text(label), changesUntil: performance.now() + 1000 * seconds };
  return [true];
}

async function enter() {
  await poll(true);
  await route();
}

function login(message = '') {
  Object.assign(S, { session: null, info: {}, samples: [], events: [], findings: null, db: 0 });
  denied.clear();
  resetPrompt();
  document.querySelectorAll('dialog').forEach(it => it.close());
  header();
  const user = field(t('User'), { value: 'default', autocomplete: 'username' });
  const password = field(t('Password'), { type: 'password', autocomplete: 'current-password' });
  const error = h('p', { class: 'red', role: 'alert' }, message);
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    try {
      await logIn(user.input.value, password.input.value);
      await loadSession();
      await enter();
    } catch (failure) {
      error.textContent =
        failure instanceof Failure && failure.status === 429
          ? t('Too many logins have failed. Wait for a minute.')
          : /password is wrong/.test(String(failure))
            ? t('The user or the password is wrong, or the user is disabled.')
            : explain(failure);
    }
  }
  fill(
    $('#main'),
    h(
      'form',
      { class: 'login', onsubmit },
      h('h1', {}, t('Log in')),
      h('p', { class: 'dim' }, t('Use an ACL user of this server.')),
      user,
      password,
      error,
      h('button', { class: 'act' }, t('Log in')),
    ),
  );
  password.input.focus();
}

hooks.loggedOut = () => S.session && login(t('The session has ended.'));
hooks.dbChanged = () => {
  document.querySelectorAll('dialog').forEach(it => it.close());
  // A link names its own database. Any other open key belongs to the old one.
  if (S.query.get('db') !== String(S.db)) S.query.delete('key');
  if (S.query.has('db') || S.screen === 'keys') {
    S.query.set('db', String(S.db));
    history.replaceState(null, '', `#${S.screen}?${S.query}`);
  }
  updateSign();
  if (S.session) draw();
};
hooks.locked = () =>
  dialog(
    t('Allow changes?'),
    h('p', {}, t('The console only reads until you allow changes. That lasts for ten minutes.')),
    t('Allow changes'),
    () => loadSession('allow-changes').then(() => keepingFocus(header)),
  );

addEventListener('hashchange', route);
addEventListener('resize', paint);
$('#skip').onclick = event => {
  event.preventDefault();
  $('#main').focus();
};
addEventListener('keydown', event => {
  if (
    !S.session ||
    event.ctrlKey ||
    event.metaKey ||
    event.altKey ||
    /** @type {Element} */ (event.target).matches('input, select, textarea') ||
    document.querySelector('dialog')
  )
    return;
  if (event.key === '/' || event.key === ':') {
    event.preventDefault();
    prompt();
  } else if (screens()[Number(event.key) - 1]) go(screens()[Number(event.key) - 1][0]);
});
document.fonts.ready.then(paint);

try {
  const [isIn, isOpen] = await loadSession();
  if (isOpen) await logIn('default', '').then(() => loadSession());
  if (isIn || isOpen) await enter();
  else login();
} catch (error) {
  login(explain(error));
}
for (let turn = 1; ; turn++) {
  await new Promise(resolve => setTimeout(resolve, 1000));
  if (!S.session || document.hidden) continue;
  await poll(turn % SLOW_EVERY === 0).catch(reportError);
  if (!S.isLost) refreshRegions();
}
