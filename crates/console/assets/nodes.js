// Nodes and clients: what a failure of this server would mean, the slots, and who is connected.

import { ask, infoOf, orNull, partsOf, plain, present, run, text } from './api.js';
import { big, chip, date, dim, duration, h, heading, mono, number, region, size, table, wide } from './dom.js';
import { S, say, t } from './state.js';
import { canvas, chart, colour, label, lane, paint, readout } from './timeline.js';

const SLOTS = 16384;
const SHADES = ['l3', 'hash', 'list', 'stream', 'set', 'string', 'sketch', 'zset'];

/**
 * A line of CLUSTER NODES.
 * @param {string} line
 */
function nodeOf(line) {
  const [id, address, flags, primary, , , , , ...slots] = line.split(' ');
  const ranges = slots
    .filter(it => !it.startsWith('['))
    .map(it => it.split('-').map(Number))
    .map(([a, b = a]) => [a, b]);
  /** @param {string} flag */
  const has = flag => flags.split(',').includes(flag);
  return {
    id,
    address: address.split('@')[0],
    primary,
    ranges,
    open: slots.filter(it => it.startsWith('[')),
    isMe: has('myself'),
    isUp: !has('fail') && !has('fail?'),
  };
}

/** @typedef {Awaited<ReturnType<typeof load>>} Topology */

async function load() {
  const info = infoOf((await ask(['INFO', 'replication', 'cluster', 'health']))[0]);
  const replicas = Object.keys(info)
    .filter(name => /^slave\d+$/.test(name))
    .map(name => partsOf(info[name]))
    .map(it => ({
      state: it.state,
      lag: Number(it.lag),
      address: `${it.ip}:${it.port}`,
      behind: Math.max(0, Number(info.master_repl_offset) - Number(it.offset)),
    }))
    .sort((a, b) => Number(b.state === 'online') - Number(a.state === 'online') || a.behind - b.behind);
  if (info.cluster_enabled !== '1') return { info, replicas };
  const nodes = text((await ask(['CLUSTER', 'NODES']))[0])
    .trim()
    .split('\n')
    .map(nodeOf);
  const [stats, moves, config] = await run([
    ['CLUSTER', 'SLOT-STATS', 'SLOTSRANGE', 0, SLOTS - 1],
    ['CLUSTER', 'GETSLOTMIGRATIONS'],
    ['CONFIG', 'GET', 'cluster-node-timeout'],
  ]);
  const timeout = Number(plain(orNull(config))?.['cluster-node-timeout']) / 1000;
  return { info, replicas, nodes, stats: plain(orNull(stats)) ?? [], moves: plain(orNull(moves)) ?? [], timeout };
}

/**
 * One sentence, and what stands behind it.
 * @param {Topology} topology
 */
function verdict({ info, replicas, nodes, timeout }) {
  const best = replicas.find(it => it.state === 'online');
  const sentinels = Number(info.sentinels_watching);
  if (info.group_problem) return [t('This node is in no working group'), info.group_problem];
  if (info.group_leader)
    return [
      t('{0} leads the group', info.group_leader),
      t('{0} of {1} nodes answer.', info.group_nodes_up, info.group_nodes),
    ];
  if (info.role === 'slave') {
    const primary = `${info.master_host}:${info.master_port}`;
    return [
      t('This server is a replica of {0}', primary),
      info.master_link_status === 'up' ? t('The link is up.') : t('The link is down.'),
    ];
  }
  if (!best) {
    const lines = nodes
      ? `CLUSTER REPLICATE ${present(nodes.find(it => it.isMe)).id}`
      : `replicaof ${location.hostname} ${S.info.tcp_port}`;
    return [
      t('Nothing takes over if this server fails'),
      [t('To add a replica, give another server this line:'), ' ', h('code', {}, lines)],
    ];
  }
  const loss = t('It has not confirmed the last {0} of writes.', size(best.behind));
  if (nodes && Number(info.cluster_other_voters) * 2 <= Number(info.cluster_size))
    return [t('No majority can vote for a replica of this node'), loss];
  if (nodes && timeout)
    return [t('If this server fails now, {0} takes over in about {1}', best.address, duration(timeout + 1)), loss];
  if (nodes) return [t('If this server fails now, {0} takes over', best.address), loss];
  if (sentinels)
    return [t('If this server fails now, its {0} sentinels can promote {1}', sentinels, best.address), loss];
  return [
    t('If this server fails, somebody must promote {0} by hand', best.address),
    t('No sentinel watches this server.'),
  ];
}

/** @param {Topology} topology */
function slotMap({ nodes = [], stats = [], moves = [] }) {
  const primaries = nodes
    .filter(it => it.primary === '-')
    .sort((a, b) => (a.ranges[0]?.[0] ?? SLOTS) - (b.ranges[0]?.[0] ?? SLOTS));
  const keys = new Map(stats.map(([slot, it]) => [slot, it['key-count']]));
  const most = Math.max(1, ...keys.values());
  const running = moves.filter(it => !/^(success|failed|cancelled)$/.test(it.state));
  const open = present(nodes.find(it => it.isMe)).open;
  const moving = [
    ...running.flatMap(it => it.slot_ranges.split(' ').map(ends => ends.split('-').map(Number))),
    ...open.map(it => parseInt(it.slice(1))).map(it => [it, it]),
  ];
  /** @param {Pen} pen */
  function draw({ g, width, height }) {
    /** @param {number} slot */
    const cell = slot =>
      g.fillRect(((slot % 256) * width) / 256, ((slot >> 8) * height) / 64, width / 256 + 0.3, height / 64 + 0.3);
    /**
     * @param {number[][]} ranges
     * @param {(slot: number) => void} visit
     */
    const each = (ranges, visit) =>
      ranges.forEach(([first, last]) => {
        for (let slot = first; slot <= last; slot++) visit(slot);
      });
    primaries.forEach((node, at) => {
      g.fillStyle = colour(node.isUp ? SHADES[at % SHADES.length] : 'red');
      each(node.ranges, slot => {
        g.globalAlpha = keys.has(slot) ? 0.45 + (0.55 * present(keys.get(slot))) / most : 0.7;
        cell(slot);
      });
    });
    Object.assign(g, { globalAlpha: 1, fillStyle: colour('ink') });
    each(moving, cell);
  }
  /** @param {ReturnType<typeof nodeOf>} node */
  const name = node =>
    h(
      'span',
      { class: node.isUp ? 'whole' : 'whole red' },
      node.address,
      node.isMe && dim(` ${t('this node')}`),
      !node.isUp && ` ${t('does not answer')}`,
    );
  /** @param {string} id */
  const address = id => nodes.find(it => it.id === id)?.address ?? id;
  return [
    heading('h2', t('Slot map'), t('16,384 slots, row by row. On this node, stronger colour means more keys.')),
    h('div', { class: 'slots' }, canvas(draw, { role: 'img', 'aria-label': t('Slot map') })),
    wide(
      t('Nodes'),
      [t('Node'), [t('Slots'), 'num'], t('Replicas')],
      primaries.map((node, at) => [
        h('span', { class: 'whole' }, chip(SHADES[at % SHADES.length]), name(node)),
        number(node.ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0)),
        nodes.filter(it => it.primary === node.id).map(it => h('div', {}, name(it))),
      ]),
    ),
    running.map(it =>
      h(
        'p',
        { class: 'more' },
        t('Slots {0} are moving to {1}: {2} sent.', it.slot_ranges, address(it.target_node), size(it.bytes_sent)),
      ),
    ),
    open.length > 0 && h('p', { class: 'more' }, t('{0} slots are moving key by key.', open.length)),
  ];
}

/** @param {Topology} topology */
function group({ info }) {
  const rows = Object.keys(info)
    .filter(name => /^group_node\d/.test(name))
    .map(name => partsOf(info[name]))
    .map(it => [
      [mono(it.address), it.address === info.group_self && dim(` ${t('this node')}`)],
      it.state === 'silent' ? h('span', { class: 'red' }, t('does not answer')) : it.state,
    ]);
  return [heading('h2', t('Nodes')), wide(t('Nodes'), [t('Node'), t('State')], rows)];
}

/** @param {Topology} topology */
function readiness({ info, replicas, nodes, timeout = 0 }) {
  const change = S.events.find(it => it.text[1].startsWith('This server became'));
  return [
    heading('h2', t('Failover readiness')),
    table(
      ['', ['', 'wrap']],
      [
        nodes
          ? [t('Votes'), t('{0} other primaries can vote, of {1} in all', info.cluster_other_voters, info.cluster_size)]
          : !info.group_nodes && [t('Sentinels'), info.sentinels_watching],
        timeout > 0 && [t('Time to detect'), `${duration(timeout)} (cluster-node-timeout)`],
        [t('Last change of role'), change ? `${date(change.time)} ${say(change.text)}` : t('none since the start')],
      ].filter(row => row !== false),
    ),
    replicas.length > 0 && [
      heading('h2', t('Replicas')),
      wide(
        t('Replicas'),
        [t('Node'), t('State'), [t('Behind'), 'num'], [t('Last heard'), 'num']],
        replicas.map(it => [
          mono(it.address),
          it.state,
          size(it.behind),
          h('span', { class: it.lag >= 10 && 'red' }, duration(it.lag)),
        ]),
      ),
    ],
  ];
}

function clients() {
  /** @type {Map<string, Fields>} */
  let before = new Map();
  return region(async () => {
    const all = text((await ask(['CLIENT', 'LIST']))[0])
      .trim()
      .split('\n')
      .map(line => partsOf(line, ' '));
    /** @param {Fields} it */
    const nameOf = it => it.name.replace(/^(sentinel-\w+)-.*/, '$1') || it.addr.replace(/:\d+$/, '');
    /**
     * @param {Fields[]} list
     * @param {(client: Fields) => number} value
     */
    const total = (list, value) => list.reduce((sum, it) => sum + value(it), 0);
    /** @param {Fields} it */
    const speed = it => {
      /** @param {string} name */
      const growth = name => Number(it[name]) - Number(before.get(it.id)?.[name] ?? 0);
      return growth('tot-cmds') / Math.max(1, growth('age'));
    };
    const hasSpeed = 'tot-cmds' in all[0];
    const rows = [...Map.groupBy(all, nameOf)]
      .sort((a, b) => b[1].length - a[1].length)
      .slice(0, 50)
      .map(([name, list]) => {
        const pending = total(list, it => Number(it.omem));
        return [
          [
            h('b', {}, name),
            dim(` ${[list[0].user, list[0]['lib-name'], list[0]['lib-ver']].filter(Boolean).join(' ')}`),
          ],
          number(list.length),
          ...(hasSpeed ? [big(total(list, speed))] : []),
          h('span', { class: pending >= 16e6 && 'red' }, size(pending)),
          duration(list.reduce((least, it) => Math.min(least, Number(it.idle)), Infinity)),
        ];
      });
    before = new Map(all.map(it => [it.id, it]));
    const columns = [
      t('Name or host'),
      [t('Connections'), 'num'],
      ...(hasSpeed ? [[t('Calls/s'), 'num']] : []),
      [t('Output buffer'), 'num'],
      [t('Idle'), 'num'],
    ];
    return wide(t('Clients by name'), columns, rows);
  }, 10);
}

export function nodes() {
  // Two regions show one answer.
  /** @type {(Promise<Topology> & { until: number }) | undefined} */
  let latest;
  const fresh = () =>
    (latest =
      latest && latest.until > performance.now() ? latest : Object.assign(load(), { until: performance.now() + 2000 }));
  const sentence = region(async () => {
    const [title, note] = verdict(await fresh());
    return [h('h2', {}, title), h('p', { class: 'dim' }, note)];
  }, 5);
  const peers = region(async () => {
    const it = await fresh();
    requestAnimationFrame(paint);
    return [it.nodes && slotMap(it), it.info.group_nodes && group(it), readiness(it)];
  }, 5);
  return [
    h('h1', { class: 'sr' }, t('Nodes and clients')),
    h('div', { class: 'say' }, sentence),
    Number(S.info.connected_slaves) > 0 &&
      h(
        'section',
        { class: 'rec lanes', 'aria-label': t('Replica lag') },
        label(
          t('Replica lag'),
          readout(it => size(it.lag)),
        ),
        lane(chart([it => it.lag], size), 56),
        h(
          'div',
          { class: 'end dim' },
          t('Writes that the slowest replica has not confirmed. Replicas confirm once a second.'),
        ),
      ),
    h(
      'div',
      { class: 'cols half' },
      h('section', {}, peers),
      h('section', {}, heading('h2', t('Clients by name')), clients()),
    ),
  ];
}
