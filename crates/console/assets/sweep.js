// Deletion by pattern. It removes exactly the names that it has counted, whatever they hold by then.

import { Failure, orNull, plain, run, shown } from './api.js';
import { dialog, field, fill, h, mono, number } from './dom.js';
import { isFinished, matching, scan, searchFor, sortedNames, typed } from './scan.js';
import { S, runDb, t } from './state.js';

// The page keeps each name in memory.
const KEYS_MAX = 1000000;
const PREVIEW = 20;
// The server holds files for a deletion of so many keys.
const MASS_KEYS = 100;
// The limits of one request.
const BATCH_KEYS = 1000;
const BATCH_BYTES = 500000;
const CAN_STOP = { canStop: true };

/**
 * Splits names into the parts of one request each.
 * @param {Iterable<Uint8Array>} names
 */
function* batches(names) {
  let batch = [];
  let bytes = 0;
  for (const name of names) {
    if (batch.length === BATCH_KEYS || (batch.length > 0 && bytes + name.length > BATCH_BYTES)) {
      yield batch;
      batch = [];
      bytes = 0;
    }
    batch.push(name);
    bytes += name.length;
  }
  if (batch.length > 0) yield batch;
}

/**
 * Asks for a pattern, and finds its keys. Resolves to null if the user cancels.
 * @param {string} words
 * @param {string} type
 * @returns {Promise<?Search>}
 */
async function count(words, type) {
  const pattern = field(t('Pattern, such as session:*'), { class: 'm', required: true, value: words });
  const progress = h('p', {});
  let search = searchFor(words);
  async function act() {
    search = searchFor(pattern.input.value);
    const options = matching(typed(search.words), type);
    while (!isFinished(search) && search.found.size < KEYS_MAX && progress.isConnected) {
      const wanted = Math.min(KEYS_MAX - search.found.size, 50000);
      await scan(search, ['SCAN'], options, wanted, () => progress.isConnected);
      fill(progress, t('{0} keys', number(search.found.size)));
    }
    if (search.found.size === 0) throw new Failure(t('No key matches'));
  }
  const isCounted = await dialog(t('Delete by pattern'), [pattern, progress], t('Count the keys'), act, CAN_STOP);
  return isCounted ? search : null;
}

/**
 * Removes the keys of a search, and takes them out of it. Stops when `progress` leaves the page.
 * @param {Search} search
 * @param {Element} progress
 */
async function remove(search, progress) {
  const ids = [...search.found.keys()];
  let done = 0;
  for (const batch of batches([...search.found.values()])) {
    if (!progress.isConnected) return;
    /** @type {Reply[]} */
    let replies = await runDb([['UNLINK', ...batch]]);
    // In a cluster, the keys of one command must share a slot.
    if (replies[0] instanceof Failure && replies[0].message.startsWith('CROSSSLOT'))
      replies = await runDb(batch.map(name => ['UNLINK', name]));
    const failure = replies.find(it => it instanceof Failure);
    if (failure) throw failure;
    // A second try after an error must not remove a key that has been created again.
    ids.slice(done, done + batch.length).forEach(id => search.found.delete(id));
    done += batch.length;
    fill(progress, t('{0} keys are left. Cancel stops after this batch.', number(search.found.size)));
  }
}

/**
 * Whether the server is known to hold the files for a deletion of so many keys.
 * @param {number} total
 */
async function canBeUndone(total) {
  if (total < MASS_KEYS || S.info.aof_enabled !== '1' || S.info.cluster_enabled !== '0') return false;
  const [settings] = await run([['CONFIG', 'GET', 'recovery-hold']]);
  return Number(plain(orNull(settings))?.['recovery-hold']) > 0;
}

/**
 * Opens the two dialogs. Resolves when keys may have gone, to whether the user got as far as the preview.
 * @param {string} words The proposed pattern.
 * @param {string} type Empty for all types.
 */
export async function sweep(words, type) {
  const search = await count(words, type);
  if (!search) return false;
  const total = search.found.size;
  // Sorting a million names would take seconds.
  const sample = { ...search, found: new Map([...search.found].slice(0, PREVIEW)) };
  const progress = h('p', {});
  const content = [
    h('p', {}, mono(search.words), ` · ${t('db')} ${S.db}`, type && ` · ${type}`),
    h(
      'ul',
      { class: 'box', tabindex: 0, 'aria-label': t('Preview') },
      sortedNames(sample, PREVIEW).map(name => h('li', { class: 'm wrap' }, shown(name))),
    ),
    total > PREVIEW && h('p', {}, t('And {0} more.', number(total - PREVIEW))),
    !isFinished(search) && h('p', {}, t('More keys match. Repeat the deletion for those.')),
    S.info.cluster_enabled === '1' && h('p', {}, t('The console of each node searches only its own keys.')),
    !(await canBeUndone(total)) && h('p', { class: 'red' }, t('Do not count on Recovery to undo this.')),
    progress,
  ];
  await dialog(t('Delete {0} keys?', number(total)), content, t('Delete'), () => remove(search, progress), CAN_STOP);
  return true;
}
