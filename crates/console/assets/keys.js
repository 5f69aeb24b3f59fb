// Keys: the tree or the search, memory by prefix, and the largest keys.

import { Failure, escaped, fieldsOf, orNull, present, shown, text, unescaped } from './api.js';
import {
  big,
  button,
  chip,
  duration,
  failed,
  fill,
  h,
  heading,
  mono,
  notice,
  number,
  region,
  size,
  table,
} from './dom.js';
import { databases } from './overview.js';
import {
  around,
  globOf,
  isFinished,
  isGlob,
  keepSearching,
  matching,
  scan,
  searchField,
  searchFor,
  sortedNames,
  textOf,
  typed,
} from './scan.js';
import { S, askDb, chooseDb, runDb, t } from './state.js';
import { sweep } from './sweep.js';
import { keyButton, keyTree } from './tree.js';
import { createKey, kindOf, otherNames, typeNames, typeOptions, viewer } from './value.js';

// The keys that one step of a search finds, and the most that it shows.
const FOUND = 100;
const SHOWN_MAX = 1000;

/**
 * Lays items with `bytes` out as a squarified treemap.
 * @template {{ bytes: number }} Item
 * @param {Item[]} items
 * @param {number} x
 * @param {number} y
 * @param {number} width
 * @param {number} height
 */
function squarify(items, x, y, width, height) {
  let rest = items.filter(it => it.bytes > 0).sort((a, b) => b.bytes - a.bytes);
  /** @param {Item[]} list */
  const sum = list => list.reduce((total, it) => total + it.bytes, 0);
  const boxes = [];
  while (rest.length && width > 1 && height > 1) {
    const scale = (width * height) / sum(rest);
    const side = Math.min(width, height);
    /** @param {Item[]} row */
    const worst = row =>
      Math.max(...row.map(it => (side * side * it.bytes) / (sum(row) ** 2 * scale)).map(it => Math.max(it, 1 / it)));
    let count = 1;
    while (count < rest.length && worst(rest.slice(0, count + 1)) <= worst(rest.slice(0, count))) count++;
    const row = rest.slice(0, count);
    const depth = (sum(row) * scale) / side;
    let offset = 0;
    for (const item of row) {
      const length = (item.bytes / sum(row)) * side;
      boxes.push(
        width >= height
          ? { item, x, y: y + offset, width: depth, height: length }
          : { item, x: x + offset, y, width: length, height: depth },
      );
      offset += length;
    }
    if (width >= height) {
      x += depth;
      width -= depth;
    } else {
      y += depth;
      height -= depth;
    }
    rest = rest.slice(count);
  }
  return boxes;
}

/** @param {Box} box */
const place = box => ({ left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` });

/**
 * The first level has one box for each first part of a name. A box of the second level starts a search.
 * @param {KeyGroup[]} groups
 * @param {?string} prefix
 * @param {ChooseBox} choose
 */
function treemap(groups, prefix, choose) {
  const map = h('div', { class: 'map', role: 'group', 'aria-label': t('Memory by prefix') });
  /**
   * @param {Box & { item: KeyGroup }} box
   * @param {boolean} isButton
   */
  function cell(box, isButton) {
    const { item } = box;
    const css = {
      ...place(box),
      '--c': `var(--${item.kind})`,
      '--t': ['string', 'list'].includes(item.kind) ? '#17191a' : '#fff',
    };
    const lines = [
      h('span', { class: 'm' }, shown(item.rest)),
      box.height > 37 && h('span', {}, size(item.bytes)),
      box.height > 56 && item.keys > 1 && h('span', {}, t('{0} keys', big(item.keys))),
    ];
    const props = { class: 'c', css, title: `${shown(item.pattern)} ${size(item.bytes)}` };
    const isLegible = box.width > 52 && box.height > 24;
    return isButton && isLegible
      ? h('button', { ...props, onclick: () => choose({ pattern: item.pattern }) }, lines)
      : h('span', props, isLegible && lines);
  }
  /** @param {Box & { item: PrefixGroup }} box */
  function outer(box) {
    const head = box.height > 44 ? 17 : 0;
    const cells = squarify(box.item.groups, 0, head, box.width, box.height - head).map(it => cell(it, false));
    const name = `${box.item.prefix}  ${size(box.item.bytes)}`;
    if (box.width < 24 || box.height < 24)
      return h('span', { class: 'c', css: { ...place(box), '--c': `var(--${box.item.groups[0].kind})` }, title: name });
    return h(
      'button',
      { class: 'g', css: place(box), onclick: () => choose({ prefix: box.item.prefix }) },
      h('b', { class: head ? 'm' : 'sr' }, name),
      cells,
    );
  }
  const firsts = [...Map.groupBy(groups, it => it.prefix)].map(([name, members]) => ({
    prefix: name,
    groups: members,
    bytes: members.reduce((sum, it) => sum + it.bytes, 0),
  }));
  new ResizeObserver(() => {
    const { clientWidth: width, clientHeight: height } = map;
    const members = groups.filter(it => it.prefix === prefix);
    const cells =
      prefix == null
        ? squarify(firsts, 0, 0, width, height).map(outer)
        : squarify(members, 0, 0, width, height).map(it => cell(it, true));
    fill(map, cells);
  }).observe(map);
  return map;
}

/**
 * @param {PrefixRow} reply
 * @returns {KeyGroup}
 */
function groupOf([pattern, type, keys, bytes]) {
  const colon = pattern.indexOf(58) + 1;
  const rest = colon ? pattern.subarray(colon) : pattern;
  return {
    pattern,
    rest,
    prefix: colon ? shown(pattern.subarray(0, colon)) : t('no prefix'),
    kind: kindOf(text(type)),
    keys,
    bytes,
  };
}

/**
 * A pattern of the treemap as a glob, in the form that the search field takes.
 * @param {Uint8Array} pattern
 */
function wordsOf(pattern) {
  const parts = escaped(pattern).split(/\{id\}|\*/);
  const glob = textOf(around(...parts.map(unescaped)));
  return isGlob(glob) ? glob : textOf(pattern);
}

export function dbChooser() {
  const known = new Map([[0, { keys: '0' }], [S.db, { keys: '0' }], ...databases(S.info)]);
  /** @param {[number, Fields]} entry */
  const option = ([db, it]) =>
    h('option', { value: db, selected: db === S.db }, `${t('db')} ${db} (${big(Number(it.keys))})`);
  const onchange = () =>
    chooseDb(Number(select.value)).catch(error => {
      select.value = String(S.db);
      select.after(failed(error));
    });
  /** @type {HTMLSelectElement} */
  const select = h(
    'select',
    { id: 'db', 'aria-label': t('Database'), onchange },
    [...known].sort((a, b) => a[0] - b[0]).map(option),
  );
  return select;
}

/**
 * The table of some keys. A click on a name calls `onOpen`.
 * @param {Uint8Array[]} names
 * @param {OnKey} onOpen
 */
async function keyTable(names, onOpen) {
  const commands = names.flatMap(name => [
    ['TYPE', name],
    ['MEMORY', 'USAGE', name],
    ['TTL', name],
  ]);
  const replies = names.length ? await runDb(commands) : [];
  // A key that the user may not read still gets its row.
  const facts = replies.map(orNull);
  const rows = [];
  for (const [at, name] of names.entries()) {
    const [type, bytes, ttl] = /** @type {[?string, ?number, ?number]} */ (facts.slice(3 * at, 3 * at + 3));
    if (type === 'none') continue;
    const expiry = ttl == null ? '-' : ttl < 0 ? t('never') : duration(ttl);
    rows.push([keyButton(name, type, onOpen), bytes == null ? '-' : size(bytes), expiry]);
  }
  return table([t('Key'), [t('Size'), 'num'], [t('Expires in'), 'num']], rows);
}

/**
 * Searches on for keys of `type`, or of any type if that is empty.
 * @param {Search} search
 * @param {string} type
 * @param {() => boolean} isWanted
 */
async function continueSearch(search, type, isWanted) {
  const words = typed(search.words);
  // A scan may take long to reach the key with exactly this name, so it is looked up first.
  if (!isGlob(search.words) && !search.visited && !type) {
    const [exists] = await runDb([['EXISTS', words]]);
    if (exists === 1) search.found.set(escaped(words), words);
    if (exists instanceof Failure) search.owner = exists.message.match(/^(?:MOVED|ASK) \d+ (.*)/)?.[1];
  }
  await scan(search, ['SCAN'], matching(globOf(search.words), type), FOUND, isWanted);
}

/**
 * The content of `list` during a search.
 * @param {KeyFilter} view
 * @param {Region} list
 * @param {OnKey} onOpen
 */
async function foundKeys(view, list, onOpen) {
  const search = present(view.search);
  if (search.wantsMore) await continueSearch(search, view.type, () => view.search === search && list.isConnected);
  const isDone = isFinished(search);
  const count = number(search.found.size);
  const summary = isDone ? t('{0} keys', count) : t('{0} keys among the first {1}', count, big(search.visited));
  const names = sortedNames(search, SHOWN_MAX);
  const [none, advice] =
    S.info.cluster_enabled === '1'
      ? [t('No key on this node matches'), t('The console of each node searches only its own keys.')]
      : [t('No key matches'), t('Try another name or type. Patterns may contain * and ?.')];
  return [
    heading('h2', t('Keys found'), summary),
    names.length > 0 && h('div', { class: 'box' }, await keyTable(names, onOpen)),
    names.length === 0 && isDone && notice(none, h('p', {}, advice)),
    names.length < search.found.size && h('p', { class: 'dim' }, t('{0} of {1} are shown.', number(SHOWN_MAX), count)),
    search.owner && h('p', { class: 'dim' }, t('A key with exactly this name would be on node {0}.', search.owner)),
    keepSearching(search, list),
  ];
}

/**
 * Runs MEMORY PREFIXES. Keeps the rows of `wantedType`, or all rows if that is empty.
 * @param {string} wantedType
 * @returns {Promise<Usage>}
 */
async function loadUsage(wantedType) {
  const [pairs] = await askDb(['MEMORY', 'PREFIXES']);
  const reply = fieldsOf(pairs);
  /** @param {PrefixRow[]} rows */
  const ofType = rows => rows.filter(([, type]) => !wantedType || text(type) === wantedType).map(groupOf);
  return { ...reply, complete: reply.complete > 0, groups: ofType(reply.prefixes), largest: ofType(reply.largest) };
}

/**
 * The content of `list` without a search.
 * @param {KeyFilter} view
 * @param {Region} list
 * @param {OnKey} onOpen
 */
async function allKeys(view, list, onOpen) {
  // The tree also works for a user who may not run MEMORY PREFIXES.
  const usage = await loadUsage(view.type).catch(error => (error instanceof Failure ? null : Promise.reject(error)));
  const tree = await keyTree(view, usage?.groups ?? [], list, onOpen);
  const root = view.tree.scans.get('');
  if (root?.found.size === 0 && isFinished(root)) {
    const example = h('code', { class: 'sh' }, 'SET greeting hello');
    if (view.type) return notice(t('No key matches'));
    return notice(t('No keys yet'), h('p', {}, t('Try this in the command line:')), example);
  }
  return h('div', { class: 'box' }, tree);
}

/**
 * @param {Usage} usage
 * @param {?string} prefix
 * @param {OnKey} onOpen
 */
async function largestKeys(usage, prefix, onOpen) {
  const chosen = usage.largest.filter(it => prefix == null || it.prefix === prefix);
  const names = chosen.slice(0, 30).map(it => it.pattern);
  return names.length > 0 && [heading('h2', t('Largest keys')), await keyTable(names, onOpen)];
}

/**
 * The treemap with its legend, and a line that says how exact it is.
 * @param {Usage} usage
 * @param {?string} prefix
 * @param {ChooseBox} choose
 */
function usageMap(usage, prefix, choose) {
  const legend = Object.entries(typeNames()).map(([kind, name]) => h('span', {}, chip(kind), name));
  const back = button(t('All keys'), () => choose({ prefix: null }), 'go');
  const exactness = usage.complete
    ? t('Measured over all {0} keys.', big(usage.visited))
    : t('Estimated from {0} of {1} keys. The walk goes on.', big(usage.visited), big(usage.keys));
  return [
    heading('h2', t('Memory by prefix')),
    prefix == null ? h('div', { class: 'types crumb' }, legend) : h('div', { class: 'crumb' }, back, mono(prefix)),
    treemap(usage.groups, prefix, choose),
    h('p', { class: 'dim' }, exactness),
  ];
}

/**
 * The menu of types. `onChoose` gets an empty text for all types.
 * @param {(type: string) => void} onChoose
 */
function typeChooser(onChoose) {
  const others = Object.entries(otherNames()).map(([value, name]) => h('option', { value }, name));
  const select = h(
    'select',
    { 'aria-label': t('Type') },
    h('option', { value: '' }, t('All types')),
    typeOptions(),
    others,
  );
  select.onchange = () => onChoose(select.value);
  return select;
}

/**
 * Shows a key, or none, in `side` and in the address, and marks its row.
 * @param {Element} side
 * @param {?Uint8Array} key
 * @param {OnKey} onChange
 */
function showKey(side, key, onChange) {
  // The screen is drawn from S.query again, as after a change of the language.
  S.query.set('db', String(S.db));
  if (key) S.query.set('key', escaped(key));
  else S.query.delete('key');
  history.replaceState(null, '', `#keys?${S.query}`);
  fill(side, key ? viewer(key, onChange) : notice(t('Choose a key to see its value')));
  for (const opener of document.querySelectorAll('button.k')) {
    opener.closest('tr, li')?.classList.toggle('on', key != null && opener.getAttribute('name') === escaped(key));
  }
}

// The screen.
export function keys() {
  const input = searchField(
    t('Part of a name, or a pattern'),
    { id: 'pattern', value: S.query.get('find') },
    startSearch,
  );
  /** @type {KeyFilter} */
  const view = {
    prefix: null,
    type: '',
    search: input.value ? searchFor(input.value) : null,
    tree: { scans: new Map(), open: new Set(), lengths: new Map() },
  };
  const side = h('section', { class: 'view', 'aria-label': t('Value') }, notice(t('Choose a key to see its value')));

  /** @param {?Uint8Array} key */
  function open(key) {
    showKey(side, key, changed);
    // On a narrow screen, the value is below the list.
    if (innerWidth <= 1000) side.scrollIntoView();
  }
  function refresh() {
    view.tree.scans = new Map();
    map.reload();
    startSearch();
  }
  /** @param {?Uint8Array} key */
  function changed(key) {
    showKey(side, key, changed);
    refresh();
  }
  async function deleteMany() {
    // The dialog shows the glob itself, so that no wildcard is implied.
    const words = input.value && textOf(globOf(input.value));
    if (await sweep(words, view.type)) refresh();
  }
  function startSearch() {
    if (input.value) S.query.set('find', input.value);
    else S.query.delete('find');
    view.search = input.value ? searchFor(input.value) : null;
    list.reload();
  }
  /** @type {ChooseBox} */
  function choose({ prefix = view.prefix, pattern }) {
    view.prefix = prefix;
    input.value = pattern ? wordsOf(pattern) : '';
    if (pattern) input.scrollIntoView({ block: 'nearest' });
    map.reload();
    startSearch();
  }

  let wasComplete = true;
  const map = region(async element => {
    const usage = await loadUsage(view.type);
    if (!usage.complete) setTimeout(() => element.isConnected && element.reload(), 1000);
    else if (!wasComplete && !view.search) list.reload();
    wasComplete = usage.complete;
    if (!usage.keys && !usage.visited) return null;
    return [usageMap(usage, view.prefix, choose), await largestKeys(usage, view.prefix, open)];
  });
  const list = region(element => (view.search ? foundKeys(view, element, open) : allKeys(view, element, open)));
  if (S.query.has('key')) {
    showKey(side, unescaped(present(S.query.get('key'))), changed);
    // The list above the value must have its height first.
    list.reload().then(() => innerWidth <= 1000 && side.scrollIntoView());
  }
  const tools = h(
    'form',
    { class: 'find', role: 'search', onsubmit: event => event.preventDefault() },
    input,
    typeChooser(type => {
      view.type = type;
      refresh();
    }),
    dbChooser(),
  );
  const actions = [
    button(t('Refresh'), refresh, 'go'),
    button(t('New key'), () => createKey().then(key => key && changed(key)), 'go'),
    button(t('Delete by pattern'), deleteMany, 'go'),
  ];
  const names = h('div', {}, heading('h1', t('Keys'), '', ...actions), tools, list);
  return h('div', { class: 'keys' }, names, side, h('div', { class: 'usage' }, map));
}
