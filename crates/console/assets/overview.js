// Overview: findings, the lanes, commands by time, databases and events.

import { ask, infoOf, partsOf, present } from './api.js';
import {
  bar,
  big,
  by,
  date,
  dim,
  duration,
  failed,
  h,
  heading,
  micros,
  mono,
  notice,
  number,
  region,
  size,
  table,
  wide,
} from './dom.js';
import { sizing } from './sizing.js';
import { S, say, t } from './state.js';
import { chart, colour, label, lane, line, note, rate, readout, series } from './timeline.js';

async function findings() {
  if (S.recorderFailure) return failed(S.recorderFailure);
  const found = S.findings ?? [];
  /** @param {string} link */
  const remedy = link =>
    ({
      recovery: t('Open recovery'),
      latency: t('See that minute'),
      keys: t('See what uses the memory'),
      nodes: t('See nodes and clients'),
      access: t('Open access'),
    })[link.split('?')[0]];
  /** @param {Finding} it */
  const item = it =>
    h(
      'li',
      { class: it.severity === 'action' && 'now' },
      h(
        'div',
        {},
        h('h3', {}, say(it.title)),
        h('p', {}, say(it.detail)),
        remedy(it.link) && h('a', { class: 'go', id: `finding-${it.rule}`, href: `#${it.link}` }, remedy(it.link)),
      ),
    );
  const title =
    [t('Nothing needs attention'), t('One thing needs attention')][found.length] ??
    t('{0} things need attention', found.length);
  return [
    h('h2', {}, title),
    found.length > 0 && h('ul', { class: 'finds' }, found.map(item)),
    h(
      'p',
      { class: 'well' },
      Number(S.info.uptime_in_seconds) < 60
        ? t('Collecting: this is the first minute.')
        : t(
            'The checks cover deletions, latency, memory, replicas, backups, persistence, certificates and connections.',
          ),
    ),
  ];
}

/** @param {Sample} it */
const hitRatio = ({ hits = 0, misses = 0 }) => (hits + misses > 0 ? (100 * hits) / (hits + misses) : null);

/** @param {Sample} it */
const busy = it => it.busy.map(ms => Math.min(1, ms / it.ms));

/** @param {Pen} pen */
function hitRatios(pen) {
  const data = series(pen.width).filter(it => hitRatio(it) != null);
  const low = Math.min(90, Math.floor(Math.min(...data.map(it => present(hitRatio(it)))) / 10) * 10);
  /** @param {number} percent */
  const y = percent => 6 + ((100 - percent) / (100 - low)) * (pen.height - 12);
  line(
    pen,
    data.map(it => [pen.x(it.time), y(present(hitRatio(it)))]),
    'trace',
  );
  note(pen, `${low} %`, pen.height - 4);
}

/** @param {Pen} pen */
function loops({ g, width, height, x }) {
  const shades = ['l1', 'l2', 'l3', 'l4'].map(colour);
  for (const it of series(width)) {
    const row = (height - 10) / it.busy.length;
    const start = x(it.time - it.ms / 1000);
    busy(it).forEach((share, at) => {
      g.fillStyle = shades[share < 0.3 ? 0 : share < 0.6 ? 1 : share < 0.9 ? 2 : 3];
      g.fillRect(start, 5 + at * row, x(it.time) - start + 1, row - 1);
    });
  }
}

function lanes() {
  /**
   * @param {string} value
   * @param {string} name
   */
  const unit = (value, name) => [value, h('small', {}, ` ${name}`)];
  const limit = Number(S.info.maxmemory);
  /** @param {Sample} it */
  const traffic = it => rate(it, 'netIn') + rate(it, 'netOut');
  return [
    label(
      t('Operations'),
      readout(it => unit(number(rate(it, 'commands')), '/s')),
      readout(it =>
        t('{0} reads, {1} writes', big(rate(it, 'commands') - rate(it, 'writes')), big(rate(it, 'writes'))),
      ),
    ),
    lane(chart([it => rate(it, 'commands'), it => rate(it, 'writes')], top => `${big(top)}/s`)),
    label(
      t('Memory'),
      readout(it => size(it.memory)),
      readout(it => (limit ? t('of {0}, {1} evicted/s', size(limit), big(rate(it, 'evicted'))) : t('no limit'))),
    ),
    lane(chart([it => it.memory], size, limit > 0 && [limit, `maxmemory ${size(limit)}`])),
    label(
      t('Hit ratio'),
      readout(it => (hitRatio(it) == null ? '-' : unit(number(present(hitRatio(it)), 1), '%'))),
      readout(it => t('{0} misses/s', big(rate(it, 'misses')))),
    ),
    lane(hitRatios),
    label(
      t('Clients'),
      readout(it => number(it.clients)),
      readout(it => t('{0} blocked', number(it.blocked))),
    ),
    lane(chart([it => it.clients], number)),
    label(
      t('Network'),
      readout(it => unit(size(traffic(it)), '/s')),
      readout(it => t('in {0}, out {1}', size(rate(it, 'netIn')), size(rate(it, 'netOut')))),
    ),
    lane(chart([traffic, it => rate(it, 'netIn')], top => `${size(top)}/s`)),
    label(
      t('Event loops'),
      readout(it => unit(number((100 * busy(it).reduce((a, b) => a + b, 0)) / (it.busy.length || 1)), '%')),
      readout(it =>
        t('busiest {0} %, {1} active now', number(100 * Math.max(0, ...busy(it))), S.info.active_event_loops ?? '-'),
      ),
    ),
    lane(loops),
  ];
}

// The first table is the average since the start. Later ones show the time since the one before.
function commands() {
  // The server's histogram of a command ends at a second.
  /** @param {number} us */
  const percentile = us => (us >= 1e6 ? `≥ ${micros(1e6)}` : micros(us));
  /** @type {Fields} */
  let before = {};
  return region(async () => {
    const now = infoOf((await ask(['INFO', 'server', 'commandstats', 'latencystats']))[0]);
    const seconds = Math.max(1, Number(now.uptime_in_seconds) - Number(before.uptime_in_seconds ?? 0));
    const rows = Object.keys(now)
      .filter(name => name.startsWith('cmdstat_'))
      .map(name => {
        const [is, was] = [now[name], before[name] ?? 'calls=0,usec=0'].map(it => partsOf(it));
        const p99 = partsOf(now[`latency_percentiles_usec_${name.slice(8)}`] ?? '').p99;
        return {
          name: name.slice(8).replace('|', ' ').toUpperCase(),
          calls: Number(is.calls) - Number(was.calls),
          us: Number(is.usec) - Number(was.usec),
          p99,
        };
      })
      .filter(it => it.calls > 0)
      .sort((a, b) => b.us - a.us);
    before = now;
    const total = rows.reduce((sum, it) => sum + it.us, 0) || 1;
    const columns = [
      t('Command'),
      [t('Calls/s'), 'num'],
      [t('Mean'), 'num'],
      [t('p99 since start'), 'num'],
      [t('Share of time'), 'w hide'],
    ];
    return wide(
      t('Commands by time spent'),
      columns,
      rows
        .slice(0, 8)
        .map(it => [
          mono(it.name),
          number(it.calls / seconds, Number(it.calls < 10 * seconds)),
          micros(it.us / it.calls),
          it.p99 ? h('span', { class: Number(it.p99) > 10000 && 'red' }, percentile(Number(it.p99))) : '-',
          bar(it.us / total),
        ]),
    );
  }, 5);
}

/**
 * The databases that have keys, as [number, parts].
 * @param {Fields} info
 * @returns {[number, Fields][]}
 */
export const databases = info =>
  Object.keys(info)
    .filter(name => /^db\d+$/.test(name))
    .map(name => [Number(name.slice(2)), partsOf(info[name])]);

async function keyspace() {
  const dbs = databases(infoOf((await ask(['INFO', 'keyspace']))[0]));
  if (!dbs.length) return notice(t('No keys yet'));
  return table(
    [t('db'), [t('Keys'), 'num'], [t('Expiring'), 'num'], [t('Mean TTL'), 'num']],
    dbs.map(([db, it]) => [
      db,
      number(Number(it.keys)),
      number(Number(it.expires)),
      Number(it.avg_ttl) > 0 ? duration(Number(it.avg_ttl) / 1000) : '-',
    ]),
  );
}

/** The holders of memory that have any, the largest first. */
async function holders() {
  const prefix = 'mem_holder_';
  const rows = Object.entries(S.info)
    .filter(([name]) => name.startsWith(prefix))
    .map(([name, row]) => ({ name: name.slice(prefix.length), bytes: Number(partsOf(row).bytes) }))
    .filter(it => it.bytes > 0)
    .sort((a, b) => b.bytes - a.bytes);
  return table(
    [t('Holder'), [t('Memory'), 'num']],
    rows.map(it => [mono(it.name), size(it.bytes)]),
  );
}

/** How full the memory and the file of `maxdisk` are. */
async function places() {
  const rows = [
    { name: t('Memory'), used: Number(S.info.used_memory), limit: Number(S.info.maxmemory) },
    { name: t('Disk'), used: Number(S.info.cold_live_bytes), limit: Number(S.info.cold_live_max) },
  ];
  return table(
    [t('Place'), [t('In use'), 'num'], [t('Limit'), 'num'], [t('Share'), 'w']],
    rows.map(it => [it.name, size(it.used), size(it.limit), bar(Math.min(1, it.used / it.limit))]),
  );
}

/** @param {ServerEvent[]} events */
export const eventTable = events =>
  table(
    [t('Time'), [t('Event'), 'wrap'], [t('Client'), 'wrap']],
    events.map(it => [
      h('time', {}, date(it.time)),
      it.kind === 'command' ? mono(say(it.text)) : say(it.text),
      dim(by(it)),
    ]),
  );

async function events() {
  const [from, to] = S.selection ?? [0, Infinity];
  const chosen = S.events.filter(it => it.time >= from && it.time <= to);
  // Saves come all the time, so they fill only the rows that are left.
  const kept = new Set(
    [...chosen.filter(it => it.kind !== 'save'), ...chosen.filter(it => it.kind === 'save').slice(0, 3)].slice(0, 30),
  );
  return kept.size ? eventTable(chosen.filter(it => kept.has(it))) : notice(t('No events in this period'));
}

export const overview = () => [
  h('h1', { class: 'sr' }, t('Overview')),
  h('section', { class: 'rec lanes' }, h('div', { class: 'over' }, region(findings, 1)), lanes()),
  h(
    'div',
    { class: 'cols two' },
    h(
      'section',
      {},
      heading('h2', t('Commands by time spent')),
      commands(),
      heading('h2', t('Events')),
      region(events, 2),
    ),
    h(
      'section',
      {},
      heading('h2', t('Databases')),
      region(keyspace, 5),
      ...(Number(S.info.maxdisk) > 0 ? [heading('h2', t('Memory and disk')), region(places, 5)] : []),
      heading('h2', t('Who has the memory')),
      region(holders, 5),
      heading('h2', t('What memory would buy')),
      region(sizing, 5),
    ),
  ),
];
