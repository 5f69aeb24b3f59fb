// Recovery: the mass deletions, what each would bring back, and the three ways to get it.

import { ask, plain, present, shown } from './api.js';
import { bar, button, by, date, dialog, explain, h, mono, notice, number, region, size, table } from './dom.js';
import { S, say, t } from './state.js';
import { colour, label, lane, mark, note, paint } from './timeline.js';

function lanes() {
  const { info } = S;
  /** @type {(isChosen: (event: ServerEvent) => boolean, isUrgent: boolean) => (pen: Pen) => void} */
  const marks = (isChosen, isUrgent) => pen =>
    S.events.filter(isChosen).forEach(it => mark(pen, pen.x(it.time), pen.height / 2, isUrgent));
  const isOn = info.aof_enabled === '1';
  /** @param {Pen} pen */
  function covered(pen) {
    if (!isOn) return;
    const since =
      S.events.find(it => it.text[1] === 'The AOF was rewritten')?.time ?? S.now - Number(info.uptime_in_seconds);
    const start = Math.max(0, pen.x(since));
    pen.g.fillStyle = colour('fill');
    pen.g.fillRect(start, 12, pen.width, pen.height - 24);
    pen.g.fillStyle = colour('trace');
    pen.g.fillRect(start, 12, pen.width, 2);
    if (pen.width - start > 200) note(pen, t('Has every write'), pen.height / 2 + 5, start + 10);
  }
  const hasBackup = info.backup_enabled === '1' && Number(info.backup_last_time) > 0;
  return h(
    'section',
    { class: 'rec lanes' },
    label(t('Append-only file'), '', isOn ? size(Number(info.aof_current_size)) : t('off')),
    lane(covered, 48),
    h(
      'div',
      { class: 'end dim' },
      !isOn && [t('An exact undo needs it:'), ' ', h('code', {}, 'CONFIG SET appendonly yes')],
    ),
    label(t('Snapshots'), '', Number(info.rdb_saves) > 0 && t('last {0}', date(Number(info.rdb_last_save_time)))),
    lane(
      marks(it => /^A (snapshot|backup) was/.test(it.text[1]), false),
      48,
    ),
    h(
      'div',
      { class: 'end dim wrap' },
      hasBackup ? t('Backup of {0}: {1}', date(Number(info.backup_last_time)), info.backup_last_url) : t('No backup'),
    ),
    label(t('Mass deletions'), '', t('flushes, 100 keys or 1 MB')),
    lane(
      marks(it => it.kind === 'deletion' && !it.text[1].startsWith('Recovery'), true),
      48,
    ),
    h('div', { class: 'end' }),
  );
}

/** @param {Deletion} it */
function source(it) {
  return {
    aof: t('The AOF has each key as it was at the deletion.'),
    'interrupted-aof': t('The AOF has been off since, so keys that were deleted later may return too.'),
    snapshot: t(
      'Only the snapshot of {0} is held. Its values are that old, and keys that were deleted after it return too.',
      date(it['as-of']),
    ),
    none: '',
  }[it.source];
}

/** @param {Deletion} deletion */
function progress({ job, keys }) {
  if (!job) return null;

  const counts = [number(job.restored), number(job.kept)];
  const outcome = {
    running: t('Working: {0} of {1} keys', number(job.restored + job.kept), number(keys)),
    failed: t('It stopped: {0}', job.error),
    done:
      job.kind === 'preview'
        ? t('{0} keys would return. {1} have been written since, and would be kept.', ...counts)
        : t('{0} keys were restored. {1} had been written since, and were kept.', ...counts),
  }[job.state];
  return [
    h('p', { class: job.state === 'failed' ? 'more red' : 'more' }, h('b', {}, outcome)),
    job.refused > 0 && h('p', { class: 'red' }, t('The server refused {0} keys: {1}', number(job.refused), job.error)),
    job.patterns.length > 0 &&
      table(
        [t('Prefix'), [t('Keys'), 'num'], ['', 'w']],
        job.patterns.map(([pattern, count]) => [mono(shown(pattern)), number(count), bar(count / job.patterns[0][1])]),
      ),
  ];
}

/**
 * @param {string} name
 * @param {string} id
 * @param {boolean} isOn
 * @param {() => void} onchange
 * @param {string} title
 * @param {string} small
 * @param {...Content} rest
 */
const radio = (name, id, isOn, onchange, title, small, ...rest) =>
  h(
    'label',
    { class: isOn && 'on' },
    h('input', { type: 'radio', name, id, checked: isOn, onchange }),
    h('span', {}, h('b', {}, title), small && h('small', {}, small)),
    rest,
  );

// A port that neither this server nor its console has.
const sparePort = () =>
  present(['6399', '6398', '6397'].find(port => port !== S.info.tcp_port && port !== location.port));

/**
 * The ways to undo a deletion: title, consequence and command line.
 * @param {Deletion} it
 */
function waysBack(it) {
  return [
    [
      t('Only the deleted keys'),
      t('The server keeps running. Keys written since then are kept.'),
      `ochre-cli -p ${S.info.tcp_port} --recover ${it.id}${it.source === 'aof' ? '' : ' --inexact'}`,
    ],
    [
      t('A second server with that data'),
      t('Look at it on port {0}. Nothing changes here.', sparePort()),
      `ochre-server --recover-from ${it.directory} --port ${sparePort()}`,
    ],
    it.source !== 'snapshot' && [
      t('The whole data set'),
      t('Needs a restart, and drops all later writes. This lists the places to go back to.'),
      'ochre-server CONFIG-FILE --recover-list',
    ],
  ].filter(way => way !== false);
}

/**
 * @param {Deletion} it
 * @param {{ way: number }} view
 * @param {() => void} reload
 */
function plan(it, view, reload) {
  if (it.source === 'none') {
    return notice(
      t('No files are held for this deletion'),
      h(
        'p',
        {},
        t('The AOF was off, or recovery-hold has passed, or the disk was short of space. A backup may have the keys.'),
      ),
    );
  }
  const ways = waysBack(it);
  const way = Math.min(view.way, ways.length - 1);
  const error = h('p', { class: 'red', role: 'alert' });
  /** @param {string} verb */
  const start = verb => ask(['RECOVER', verb, it.id]).then(reload);
  const restore = () =>
    dialog(
      t('Restore the deleted keys'),
      h('p', {}, t('A second process loads the held files, and needs about {0} of memory.', size(it.memory))),
      t('Restore'),
      () => start('START'),
    );
  const forget = () =>
    dialog(t('Remove the held files?'), h('p', {}, t('This deletion can then no longer be undone.')), t('Remove'), () =>
      start('FORGET'),
    );
  return [
    h('p', { class: 'dim' }, source(it), ' ', t('The files are held until {0}.', date(it['held-until']))),
    progress(it),
    h('h3', { id: 'method', class: 'more' }, t('Method')),
    h(
      'div',
      { class: 'ways', role: 'radiogroup', 'aria-labelledby': 'method' },
      ways.map(([title, small], at) =>
        radio(
          'way',
          `way-${at}`,
          at === way,
          () => {
            view.way = at;
            reload();
          },
          title,
          small,
        ),
      ),
    ),
    h('code', { class: 'sh' }, ways[way][2]),
    way === 0 &&
      it.job?.state !== 'running' &&
      h(
        'div',
        { class: 'more' },
        Object.assign(button(t('Restore the deleted keys'), restore, 'act'), { id: 'restore' }),
        Object.assign(
          button(t('Preview'), () => start('PREVIEW').catch(failure => (error.textContent = explain(failure)))),
          { id: 'preview' },
        ),
        Object.assign(button(t('Remove the files'), forget), { id: 'forget' }),
      ),
    error,
  ];
}

export function recovery() {
  const view = { id: Number(S.query.get('id')), way: 0 };
  const points = region(async element => {
    const deletions = plain((await ask(['RECOVER', 'LIST']))[0]);
    if (!deletions.length)
      return notice(
        t('No mass deletion is known'),
        h('p', {}, t('After a FLUSHALL, a FLUSHDB or a DEL of many keys, this screen brings the keys back.')),
      );
    const chosen = deletions.find(it => it.id === view.id) ?? deletions[0];
    view.id = chosen.id;
    if (chosen.job?.state === 'running') setTimeout(() => element.isConnected && element.reload(), 500);
    return [
      h(
        'div',
        { class: 'pts', role: 'radiogroup', 'aria-labelledby': 'points' },
        h('h2', { id: 'points' }, t('Restore point')),
        deletions.map(it =>
          radio(
            'point',
            `point-${it.id}`,
            it === chosen,
            () => {
              view.id = it.id;
              element.reload();
            },
            say(it.text),
            by(it),
            h('time', {}, date(it.time)),
          ),
        ),
      ),
      h('section', { class: 'plan' }, h('h2', {}, t('What will be restored')), plan(chosen, view, element.reload)),
    ];
  }, 10);
  requestAnimationFrame(paint);
  return [h('h1', { class: 'sr' }, t('Recovery')), lanes(), h('div', { class: 'cols half' }, points)];
}
