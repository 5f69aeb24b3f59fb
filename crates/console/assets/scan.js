// Scans in steps: of the keys, or of the fields of a hash. A Search keeps the cursor and the names found.

import { bytesOf, escaped, present, readable, text } from './api.js';
import { button, h } from './dom.js';
import { askDb, t } from './state.js';

// A scan runs for this long before it asks whether to go on.
const SEARCH_MS = 3000;
// The limits of one step's COUNT.
const COUNT_MIN = 100;
const COUNT_MAX = 20000;
// The names that one step should find at most. A reply has at most 8 MB.
const STEP_NAMES = 5000;

const collator = new Intl.Collator('en', { numeric: true });

/**
 * The order of names: `user:9` comes before `user:10`.
 * @param {string} a
 * @param {string} b
 */
export const byName = (a, b) => collator.compare(a, b);

/**
 * @param {string} words
 * @returns {Search}
 */
export const searchFor = words => ({ words, found: new Map(), visited: 0, wantsMore: true });

/** @param {Search} search */
export const isFinished = search => search.cursor === '0';

/** @param {string} words */
export const isGlob = words => /[*?]/.test(words);

/**
 * The bytes of a search field's text. Only \xff is an escape, so that a name can be typed as it is shown.
 * @param {string} words
 */
export const typed = words =>
  Uint8Array.from(
    words
      .split(/(\\\\|\\x[0-9a-f]{2})/i)
      .flatMap(part => (/^\\x[0-9a-f]{2}$/i.test(part) ? [parseInt(part.slice(2), 16)] : [...bytesOf(part)])),
  );

/**
 * The text that `typed` turns into this glob.
 * @param {Uint8Array} glob
 */
export const textOf = glob => readable(glob) ?? escaped(glob).replace(/\\([\\"])/g, '$1');

const SPECIAL = bytesOf('*?[]\\');

/**
 * The glob for some parts of a name, with a `*` between each two.
 * @param {...Word} parts
 */
export function around(...parts) {
  /** @param {Word} part */
  const literal = part => [...bytesOf(part)].flatMap(byte => (SPECIAL.includes(byte) ? [92, byte] : [byte]));
  return Uint8Array.from(parts.flatMap((part, at) => (at ? [42, ...literal(part)] : literal(part))));
}

/**
 * The glob for the text of a search field. A text without `*` and `?` matches any part of a name.
 * @param {string} words
 */
export const globOf = words => (isGlob(words) ? typed(words) : around('', typed(words), ''));

/**
 * The options of SCAN for a glob and a type. An empty type stands for all.
 * @param {Uint8Array} glob
 * @param {string} type
 */
export const matching = (glob, type) => ['MATCH', glob, ...(type ? ['TYPE', type] : [])];

/**
 * Scans on until it has found `wanted` more names, or for SEARCH_MS.
 * @param {Search} search
 * @param {Command} head The words before the cursor.
 * @param {Word[]} options
 * @param {number} wanted
 * @param {() => boolean} isWanted
 */
export async function scan(search, head, options, wanted, isWanted = () => true) {
  const until = performance.now() + SEARCH_MS;
  const goal = search.found.size + wanted;
  do {
    const visitsPerName = (search.visited + 1) / (search.found.size + 1);
    const needed = Math.ceil(Math.min(STEP_NAMES, goal - search.found.size) * visitsPerName);
    const count = Math.max(COUNT_MIN, Math.min(COUNT_MAX, needed));
    const [[cursor, names]] = /** @type {[ScanReply]} */ (
      await askDb([...head, search.cursor ?? 0, 'COUNT', count, ...options])
    );
    names.forEach(name => search.found.set(escaped(name), name));
    // Another reload of the page may have finished this scan meanwhile.
    if (!isFinished(search)) search.cursor = text(cursor);
    search.visited += count;
  } while (!isFinished(search) && search.found.size < goal && performance.now() < until && isWanted());
  search.wantsMore = false;
}

/**
 * The first `most` names that a search has found, in order.
 * @param {Search} search
 * @param {number} most
 */
export const sortedNames = (search, most) =>
  [...search.found.keys()]
    .sort(byName)
    .slice(0, most)
    .map(id => present(search.found.get(id)));

/**
 * The button that continues an unfinished search, and then reloads `list`.
 * @param {Search} search
 * @param {Region} list
 */
export function keepSearching(search, list) {
  function onclick() {
    search.wantsMore = true;
    list.reload();
  }
  return !isFinished(search) && h('div', { class: 'more' }, button(t('Keep searching'), onclick));
}

/**
 * A search field. `onPause` runs when the user stops typing.
 * @param {string} label
 * @param {Props} props
 * @param {() => void} onPause
 */
export function searchField(label, props, onPause) {
  let timer = 0;
  return h('input', {
    type: 'search',
    placeholder: label,
    'aria-label': label,
    spellcheck: 'false',
    autocomplete: 'off',
    autocapitalize: 'off',
    ...props,
    oninput() {
      clearTimeout(timer);
      timer = setTimeout(onPause, 250);
    },
  });
}
