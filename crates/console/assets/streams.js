// Streams and channels: consumers that fall behind, and live tails.

import { Failure, ask, escaped, listen, plain, shown, unescaped } from './api.js';
import { button, clock, dim, duration, explain, h, heading, mono, notice, number, region, table } from './dom.js';
import { dbChooser } from './keys.js';
import { keepSearching, scan, searchFor } from './scan.js';
import { S, runDb, t } from './state.js';
import { groupTable } from './value.js';

const STREAMS_MAX = 30;
const LINES_PER_SECOND = 200;
const LINES_KEPT = 500;
// A consumer that has pending entries and has been silent for this long counts as dead.
const DEAD_MS = 300000;

/** @param {Uint8Array} key */
async function stream(key) {
  const [length, reply] = await runDb([
    ['XLEN', key],
    ['XINFO', 'GROUPS', key],
  ]);
  const title = h(
    'a',
    { class: 'm', href: `#keys?${new URLSearchParams({ db: String(S.db), key: escaped(key) })}` },
    shown(key) || '""',
  );
  if (reply instanceof Failure) return heading('h3', title, explain(reply));
  const groups = plain(reply).slice(0, 50);
  const consumers = groups.length ? await runDb(groups.map(it => ['XINFO', 'CONSUMERS', key, it.name])) : [];
  const dead = consumers
    .flatMap(it => (it instanceof Failure ? [] : plain(/** @type {MapReply<Consumer>[]} */ (it))))
    .filter(it => it.pending > 0 && it.idle > DEAD_MS);
  return [
    heading('h3', title, t('{0} entries', number(Number(length)))),
    groups.length ? groupTable(groups) : h('p', {}, dim(t('No consumer groups'))),
    dead
      .slice(0, 10)
      .map(it =>
        h(
          'p',
          { class: 'red' },
          t(
            'Consumer {0} has been silent for {1}, with {2} pending entries.',
            shown(it.name),
            duration(it.idle / 1000),
            number(it.pending),
          ),
        ),
      ),
  ];
}

function streamList() {
  const search = searchFor('');
  return region(async element => {
    if (search.wantsMore) await scan(search, ['SCAN'], ['TYPE', 'stream'], STREAMS_MAX, () => element.isConnected);
    const parts = [];
    for (const key of [...search.found.values()].slice(-STREAMS_MAX)) parts.push(await stream(key));
    return [parts.length ? parts : notice(t('No streams found')), keepSearching(search, element)];
  }, 10);
}

async function channels() {
  const names = (await ask(['PUBSUB', 'CHANNELS']))[0].slice(0, 100);
  if (!names.length) return notice(t('No channel has a subscriber'));
  const counts = Array.from((await ask(['PUBSUB', 'NUMSUB', ...names]))[0])
    .flat()
    .filter(it => typeof it === 'number');
  return table(
    [t('Channel'), [t('Subscribers'), 'num']],
    names.map((name, at) => [mono(shown(name)), number(counts[at])]),
  );
}

function tail() {
  const lines = h('pre', { class: 'tail', tabindex: 0, role: 'group', 'aria-label': t('Live tail') });
  const input = h('input', { value: '*', 'aria-label': t('Channel pattern'), spellcheck: 'false' });
  const stopper = Object.assign(
    button(t('Stop'), () => stop.abort()),
    { disabled: true },
  );
  let stop = new AbortController();
  /**
   * @param {Command} command
   * @param {(reply: Reply) => string} format
   */
  async function follow(command, format) {
    stop.abort();
    stop = new AbortController();
    const { signal } = stop;
    let second = 0;
    let count = 0;
    /** @type {string[]} */
    let waiting = [];
    const timer = setInterval(() => {
      if (!lines.isConnected || document.hidden) stop.abort();
      if (!waiting.length) return;
      lines.append(...waiting.splice(0));
      while (lines.childNodes.length > LINES_KEPT) lines.firstChild?.remove();
      lines.scrollTop = lines.scrollHeight;
    }, 200);
    /** @param {Reply} reply */
    function print(reply) {
      const now = Math.floor(performance.now() / 1000);
      count = now === second ? count + 1 : 1;
      second = now;
      if (count <= LINES_PER_SECOND) waiting.push(`${clock(S.now)} ${format(reply)}\n`);
      else if (count === LINES_PER_SECOND + 1) waiting.push(`${t('Further lines of this second are left out.')}\n`);
    }
    lines.replaceChildren();
    stopper.disabled = false;
    try {
      await listen(command, signal, print);
      lines.append(...waiting.splice(0), t('The tail has ended after a minute or 8 MB.'));
    } catch (error) {
      if (!signal.aborted) lines.append(explain(error));
    }
    clearInterval(timer);
    if (signal === stop.signal) {
      stop.abort();
      stopper.disabled = true;
    }
  }
  /** @param {Reply} reply */
  function message(reply) {
    const words = /** @type {Word[]} */ (reply);
    return words
      .slice(words.length === 4 ? 2 : 0)
      .map(it => shown(it, 500))
      .join(' ');
  }
  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    follow(['PSUBSCRIBE', unescaped(input.value)], message);
  };
  return [
    h(
      'form',
      { class: 'find', onsubmit },
      input,
      h('button', { class: 'alt' }, t('Listen')),
      button(t('All commands'), () => follow(['MONITOR'], line => shown(String(line).replace(/^[\d.]+ /, ''), 500))),
      stopper,
    ),
    lines,
  ];
}

export const streams = () => [
  h('h1', { class: 'sr' }, t('Streams and channels')),
  h(
    'div',
    { class: 'cols half' },
    h('section', {}, heading('h2', t('Streams')), h('div', { class: 'find' }, dbChooser()), streamList()),
    h('section', {}, heading('h2', t('Channels')), region(channels, 10), heading('h2', t('Live tail')), tail()),
  ),
];
