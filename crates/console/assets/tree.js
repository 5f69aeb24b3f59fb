// The keys as a sorted tree. A colon in a name ends a folder.
//
// The server keeps no order, so a folder scans for its names and sorts them here. Below a finished scan,
// folders need no scan of their own. An unfinished one would miss rare prefixes, so the patterns of
// MEMORY PREFIXES add to it.

import { escaped, present, shown, unescaped } from './api.js';
import { big, branch, button, chip, dim, h, mono, number } from './dom.js';
import { around, byName, isFinished, keepSearching, matching, scan, searchFor } from './scan.js';
import { runDb, t } from './state.js';
import { kindOf } from './value.js';

// The names that one scan collects, and the entries of a folder that are shown at first.
const NAMES = 10000;
const PAGE = 100;
// The type of a key with a longer name is not asked for, because a request has at most 1 MB.
const NAME_MAX = 1000;

/**
 * The button that opens a key.
 * @param {Uint8Array} name
 * @param {?string} type Null if the user may not read the key.
 * @param {OnKey} onOpen
 * @param {Uint8Array} label
 */
export const keyButton = (name, type, onOpen, label = name) =>
  h(
    'button',
    { class: 'k m', name: escaped(name), onclick: () => onOpen(name) },
    chip(type ? kindOf(type) : 'line'),
    h('span', { class: 'sr' }, `${type ?? ''} `),
    shown(label) || '""',
  );

/**
 * The first part of a name, with its colon.
 * @param {string} rest
 */
const firstPart = rest => rest.slice(0, rest.indexOf(':') + 1 || undefined);

/**
 * The entries of a folder: its folders first, and then its keys. All names are escaped.
 * @param {string} prefix
 * @param {Search} search
 * @param {KeyGroup[]} groups
 */
function entriesOf(prefix, search, groups) {
  /** @type {Map<string, { name: string, isFolder: boolean, found: number, estimate: number }>} */
  const entries = new Map();
  /** @param {string} rest */
  function entry(rest) {
    const name = firstPart(rest);
    if (!entries.has(name)) entries.set(name, { name, isFolder: name.endsWith(':'), found: 0, estimate: 0 });
    return present(entries.get(name));
  }
  /** @param {string} id */
  const below = id => id.slice(prefix.length);
  const rests = [...search.found.keys()].filter(id => id.startsWith(prefix)).map(below);
  rests.forEach(rest => entry(rest).found++);
  if (isFinished(search)) {
    // A folder with one key is shown as that key.
    for (const rest of rests.filter(it => entry(it).found === 1)) {
      Object.assign(entry(rest), { name: rest, isFolder: false });
    }
  } else {
    for (const { pattern, keys } of groups) {
      const id = escaped(pattern);
      const isLiteral = !/\{id\}|\*$/.test(firstPart(below(id)));
      if (id.startsWith(prefix) && isLiteral) entry(below(id)).estimate += keys;
    }
  }
  return [...entries.values()].sort((a, b) => Number(b.isFolder) - Number(a.isFolder) || byName(a.name, b.name));
}

/**
 * The tree, as the content of `list`.
 * @param {KeyFilter} view
 * @param {KeyGroup[]} groups
 * @param {Region} list
 * @param {OnKey} onOpen
 */
export function keyTree(view, groups, list, onOpen) {
  const { scans, open, lengths } = view.tree;

  /** @param {string} prefix */
  async function scanned(prefix) {
    if (!scans.has(prefix)) scans.set(prefix, searchFor(''));
    const search = present(scans.get(prefix));
    const options = matching(around(unescaped(prefix), ''), view.type);
    if (search.wantsMore) await scan(search, ['SCAN'], options, NAMES, () => list.isConnected && !view.search);
    return search;
  }

  /**
   * @param {string} prefix
   * @param {?Search} outer
   * @returns {Promise<Content>}
   */
  async function folder(prefix, outer) {
    const search = outer && isFinished(outer) ? outer : await scanned(prefix);
    const entries = entriesOf(prefix, search, groups);
    const page = entries.slice(0, lengths.get(prefix) ?? PAGE);
    const items = [];
    for (const { name, found, estimate } of page.filter(it => it.isFolder)) {
      const id = prefix + name;
      const inner = open.has(id) && (await folder(id, search));
      const own = scans.get(id);
      let count = estimate > found ? `≈ ${big(estimate)}` : `≥ ${big(found)}`;
      if (isFinished(search)) count = big(found);
      else if (own && isFinished(own)) count = big(own.found.size);
      const label = [mono(shown(unescaped(name))), ' ', dim(count)];
      const toggle = () => (open.delete(id) || open.add(id)) && list.reload();
      items.push(branch(`folder-${id}`, label, null, inner, toggle));
    }
    const keys = page.filter(it => !it.isFolder).map(it => unescaped(prefix + it.name));
    const types = keys.length
      ? await runDb(keys.map(key => (key.length > NAME_MAX ? ['ECHO', ''] : ['TYPE', key])))
      : [];
    for (const [at, key] of keys.entries()) {
      const type = typeof types[at] === 'string' ? types[at] : null;
      if (type !== 'none') items.push(h('li', {}, keyButton(key, type, onOpen)));
    }
    function showMore() {
      lengths.set(prefix, page.length + 5 * PAGE);
      list.reload();
    }
    const hidden = entries.length - page.length;
    return [
      !isFinished(search) && [
        h('p', { class: 'dim' }, t('These are the first {0} keys that the scan has found.', number(search.found.size))),
        keepSearching(search, list),
      ],
      h('ul', { class: 'tree' }, items),
      hidden > 0 && button(t('Show more of the other {0}', number(hidden)), showMore, 'go'),
    ];
  }

  return folder('', null);
}
