// Latency: a heat map of all commands, and one lane for each group of slow ones.

import { ask, escaped, fieldsOf, plain, shown } from './api.js';
import { by, commandLine, date, h, micros, region, size } from './dom.js';
import { S, t } from './state.js';
import { colour, label, lane, latencyScale, paint, range, series } from './timeline.js';

const BUCKETS = 22;
const GROUPS_MAX = 20;
const CALLERS_MAX = 5;

/** @param {Pen} pen */
function heat(pen) {
  const { g, width, height, x } = pen;
  const data = series(width, 5);
  const shades = ['l1', 'l2', 'l3', 'l4'].map(colour);
  const top = Math.log(Math.max(10, ...data.map(it => Math.max(0, ...it.buckets) / (it.ms / 1000))) + 1);
  for (const it of data) {
    const start = x(it.time - it.ms / 1000);
    it.buckets.forEach((count, at) => {
      g.fillStyle = shades[Math.min(3, Math.floor((4 * Math.log(count / (it.ms / 1000) + 1)) / top))];
      if (count)
        g.fillRect(
          start,
          height - ((at + 1) * height) / BUCKETS,
          Math.max(2, x(it.time) - start - 0.5),
          height / BUCKETS - 1,
        );
    });
  }
  latencyScale(pen, [10, 100, 1000, 10000, 100000]);
}

/**
 * The reason why a command is slow, and the remedy. `hasKey` says that its first argument is a key.
 * @param {string} name
 */
function advice(name) {
  /** @type {[RegExp, boolean, string, string][]} */
  const advices = [
    [
      /^(SMEMBERS|HGETALL|HKEYS|HVALS)$/,
      true,
      t('It returns the whole value in one reply. Other commands on that key wait.'),
      t('Read the value in pages, with SSCAN or HSCAN.'),
    ],
    [
      /^(LRANGE|ZRANGE|ZREVRANGE|ZRANGEBYSCORE|XRANGE|XREVRANGE)$/,
      true,
      t('Its time grows with the number of elements that it returns.'),
      t('Ask for a smaller range.'),
    ],
    [
      /^(SORT|SORT_RO)$/,
      true,
      t('It sorts all elements on every call.'),
      t('Keep the data in a sorted set, and read the top with ZRANGE.'),
    ],
    [
      /^[SZ](UNION|INTER|DIFF)/,
      false,
      t('It visits every element of its inputs.'),
      t('Store the result, and reuse it.'),
    ],
    [/^KEYS$/, false, t('It visits every key of the database.'), t('Use SCAN, or keep the names in a set.')],
    [
      /^(EVAL|FCALL)/,
      false,
      t('A script that does not declare all its keys makes every other command wait.'),
      t('Declare its keys, or split it into shorter calls.'),
    ],
    [
      /^FLUSH(ALL|DB)$/,
      false,
      t('It frees all keys before it replies.'),
      t('Add ASYNC to free them in the background.'),
    ],
    [/^SAVE$/, false, t('It writes the snapshot before it replies.'), t('Use BGSAVE.')],
  ];
  for (const [names, hasKey, why, remedy] of advices) {
    if (names.test(name)) return { hasKey, why, remedy };
  }
  return {
    hasKey: false,
    why: t('It ran for longer than slowlog-log-slower-than.'),
    remedy: t('A busy machine can make any command slow.'),
  };
}

/**
 * @param {string} name
 * @param {SlowCall} worst
 */
function details(name, worst) {
  const { hasKey, why, remedy } = advice(name);
  /** @type {[number, string, string][]} */
  const phases = [
    [worst['waited-usec'], 'cool', t('waiting for another command')],
    [worst.usec, 'l3', t('execution')],
  ];
  const parts = phases.filter(([us]) => us > 0);
  /**
   * @param {string} href
   * @param {string} words
   */
  const link = (href, words) => h('a', { class: 'go', href }, words);
  return h(
    'div',
    { class: 'why' },
    h(
      'div',
      {},
      h('h3', {}, t('Where the time went')),
      h('span', { class: 'dim' }, t('Slowest call, {0}', date(worst.time))),
    ),
    h(
      'div',
      {},
      h(
        'div',
        { class: 'split' },
        parts.map(([us, shade]) => h('span', { css: { flex: `${us} 1 0`, '--c': `var(--${shade})` } })),
      ),
      h(
        'p',
        { class: 'dim' },
        [...parts.map(([us, , words]) => `${words} ${micros(us)}`), t('reply {0}', size(worst['reply-bytes']))].join(
          ', ',
        ),
      ),
      h('p', { class: 'm' }, commandLine(worst.words)),
    ),
    h(
      'div',
      {},
      h('p', {}, why),
      h('p', {}, remedy),
      h(
        'div',
        { class: 'more' },
        hasKey &&
          worst.words[1] &&
          link(
            `#keys?${new URLSearchParams({ db: String(worst.db), key: escaped(worst.words[1]) })}`,
            t('Open the key'),
          ),
        name.startsWith('FLUSH') && link('#recovery', t('Open recovery')),
        link('#nodes', t('See nodes and clients')),
      ),
    ),
  );
}

/**
 * Whether the console has sent a command to draw one of its pages, and not on the user's behalf.
 * @param {SlowCall} call
 */
function isOwn({ name, words }) {
  const command = words.map(it => shown(it, 10).toUpperCase());
  return name === 'console' && /^(SCAN|MEMORY PREFIXES|INFO|RECORDER)\b/.test(command.slice(0, 2).join(' '));
}

// The slow commands of the chosen period, grouped by command and key, slowest first. The console's own are only counted.
async function slowGroups() {
  const [from, to] = S.selection ?? range();
  const entries = (await ask(['RECORDER', 'SLOW', 1000]))[0].map(it => ({
    ...plain(it),
    words: fieldsOf(it).args,
  }));
  // Numbers in a name are IDs, so such keys share a group.
  /** @param {SlowCall} it */
  const groupOf = it =>
    `${shown(it.words[0], 30).toUpperCase()} ${it.words[1] ? shown(it.words[1], 60).replace(/\d+/g, '{id}') : ''}`;
  const inPeriod = entries.filter(it => it.time >= from - 1 && it.time <= to + 1);
  const others = inPeriod.filter(it => !isOwn(it));
  const groups = [...Map.groupBy(others, groupOf)]
    .map(([key, calls]) => ({ key, calls, worst: calls.reduce((a, b) => (b.usec > a.usec ? b : a)) }))
    .sort((a, b) => b.worst.usec - a.worst.usec)
    .slice(0, GROUPS_MAX);
  return { groups, own: inPeriod.length - others.length };
}

/**
 * One line for each user and client name among some calls, the most frequent first. It has the last address.
 * @param {SlowCall[]} calls
 */
function callers(calls) {
  const all = [...Map.groupBy(calls, it => `${it.user} ${it.name}`).values()].sort((a, b) => b.length - a.length);
  const lines = all.slice(0, CALLERS_MAX).map(own => (all.length > 1 ? `${own.length} × ` : '') + by(own[0]));
  if (all.length > CALLERS_MAX) lines.push(t('And {0} more.', all.length - CALLERS_MAX));
  return lines.map(line => h('div', { class: 'dim wrap' }, line));
}

/** @param {string} words */
const remark = words => [label(''), lane(() => {}, 60), h('div', { class: 'end' }, words)];

export function latency() {
  /** @type {string | null | undefined} */
  let open;
  const slow = region(async element => {
    const { groups, own } = await slowGroups();
    if (open === undefined) open = groups[0]?.key;
    requestAnimationFrame(paint);
    const rows = groups.map(({ key, calls, worst }, at) => {
      const [name, rest] = key.split(/ (.*)/s);
      const onclick = () => {
        open = open === key ? null : key;
        element.reload();
      };
      /** @param {Pen} pen */
      const ticks = ({ g, height, x }) =>
        calls.forEach(it => {
          const length = 6 + ((height - 12) * it.usec) / groups[0].worst.usec;
          g.fillStyle = colour(it.usec >= 1e5 ? 'l4' : 'l3');
          g.fillRect(x(it.time) - 2, height - length, 3, length);
        });
      return [
        h(
          'div',
          { class: `lab row${open === key ? ' on' : ''}`, onclick },
          h('button', { class: 'n m', id: `slow-${at}`, 'aria-expanded': String(open === key) }, name),
          h('div', { class: 's m' }, rest),
        ),
        lane(ticks, 46),
        h(
          'div',
          { class: 'end' },
          h('b', {}, t('max {0}', micros(worst.usec))),
          ', ',
          t('calls: {0}', calls.length),
          callers(calls),
        ),
        open === key && details(name, worst),
      ];
    });
    return [
      groups.length ? rows : remark(t('No slow commands in this period')),
      own > 0 && remark(t('Not shown: {0} that the console has sent for its own pages', own)),
    ];
  }, 5);
  return [
    h('h1', { class: 'sr' }, t('Latency')),
    h(
      'section',
      { class: 'rec lanes' },
      label(t('Command latency')),
      lane(heat, 176),
      h('div', { class: 'end dim' }, t('Stronger colour means more commands.')),
      h('div', { class: 'lab' }, h('h2', {}, t('Slow commands'))),
      lane(() => {}, 34, { class: 'plot hide' }),
      h('div', { class: 'end dim' }, t('From the slow log, grouped by command')),
      slow,
    ),
  ];
}
