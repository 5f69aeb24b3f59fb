// Keys: memory by prefix, the largest keys, and the search.

import { Failure, escaped, plain, shown, text, unescaped } from './api.js';
import { big, button, chip, duration, failed, fill, h, heading, notice, number, region, size, table } from './dom.js';
import { databases } from './overview.js';
import { S, askDb, chooseDb, runDb, t } from './state.js';
import { createKey, kindOf, typeNames, viewer } from './value.js';

const FOUND_MAX = 100;
// A search runs for this long before it asks whether to go on.
const SEARCH_MS = 3000;

// Lays items with `bytes` out as a squarified treemap.
function squarify(items, x, y, width, height) {
  let rest = items.filter(it => it.bytes > 0).sort((a, b) => b.bytes - a.bytes);
  const sum = list => list.reduce((total, it) => total + it.bytes, 0);
  const boxes = [];
  while (rest.length && width > 1 && height > 1) {
    const [scale, side] = [(width * height) / sum(rest), Math.min(width, height)];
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
    if (width >= height) [x, width] = [x + depth, width - depth];
    else [y, height] = [y + depth, height - depth];
    rest = rest.slice(count);
  }
  return boxes;
}

const place = box => ({ left: `${box.x}px`, top: `${box.y}px`, width: `${box.width}px`, height: `${box.height}px` });

// The first level has one box for each first part of a name. A box of the second level starts a search.
function treemap(groups, prefix, choose) {
  const map = h('div', { class: 'map', role: 'group', 'aria-label': t('Memory by prefix') });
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
    const whole = [0, 0, map.clientWidth, map.clientHeight];
    fill(
      map,
      prefix == null
        ? squarify(firsts, ...whole).map(outer)
        : squarify(
            groups.filter(it => it.prefix === prefix),
            ...whole,
          ).map(it => cell(it, true)),
    );
  }).observe(map);
  return map;
}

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

// A pattern of the treemap as a glob, in the form that the search field takes.
const globOf = pattern =>
  escaped(pattern)
    .replace(/[?[\]]|\\\\/g, '?')
    .replaceAll('{id}', '*');

export const searchFor = words => ({ words, found: new Map(), visited: 0, wantsMore: true });

// Scans until it has found enough keys, or for SEARCH_MS. `search` keeps the cursor.
export async function scan(search, options, isWanted = () => true) {
  const [until, goal] = [performance.now() + SEARCH_MS, search.found.size + FOUND_MAX];
  do {
    const count = search.found.size * 20 > search.visited || !search.visited ? 100 : 2000;
    const [[cursor, names]] = await askDb(['SCAN', search.cursor ?? 0, 'COUNT', count, ...options]);
    names.forEach(name => search.found.set(escaped(name), name));
    search.cursor = text(cursor);
    search.visited += count;
  } while (search.cursor !== '0' && search.found.size < goal && performance.now() < until && isWanted());
}

export function dbChooser(changed) {
  const known = new Map([[0, { keys: 0 }], [S.db, { keys: 0 }], ...databases(S.info)]);
  const option = ([db, it]) =>
    h('option', { value: db, selected: db === S.db }, `${t('db')} ${db} (${big(Number(it.keys))})`);
  const onchange = ({ target }) =>
    chooseDb(Number(target.value)).then(changed, error => {
      target.value = S.db;
      target.after(failed(error));
    });
  return h(
    'select',
    { id: 'db', 'aria-label': t('Database'), onchange },
    [...known].sort((a, b) => a[0] - b[0]).map(option),
  );
}

export function keys(redraw) {
  const view = { prefix: null, type: '', key: S.query.has('key') ? unescaped(S.query.get('key')) : null, search: null };
  const side = h('section', { class: 'view', 'aria-label': t('Value') });
  const input = h('input', {
    id: 'pattern',
    type: 'search',
    value: S.query.get('find'),
    placeholder: t('Name or pattern'),
    'aria-label': t('Name or pattern'),
    spellcheck: 'false',
    autocomplete: 'off',
  });

  function open(key) {
    view.key = key;
    history.replaceState(null, '', key ? `#keys?${new URLSearchParams({ db: S.db, key: escaped(key) })}` : '#keys');
    fill(side, key ? viewer(key, changed) : notice(t('Choose a key to see its value')));
    document
      .querySelectorAll('button.k')
      .forEach(it => it.closest('tr').classList.toggle('on', key != null && it.name === escaped(key)));
  }

  async function keyTable(names) {
    // A key that the user may not read still gets its row.
    const facts = names.length
      ? await runDb(
          names.flatMap(name => [
            ['TYPE', name],
            ['MEMORY', 'USAGE', name],
            ['TTL', name],
          ]),
        )
      : [];
    const rows = names.map((name, at) => [
      name,
      ...facts.slice(3 * at, 3 * at + 3).map(it => (it instanceof Failure ? null : it)),
    ]);
    const opener = (name, type) =>
      h(
        'button',
        {
          class: 'k m',
          name: escaped(name),
          onclick() {
            open(name);
            if (innerWidth <= 1000) side.scrollIntoView();
          },
        },
        chip(type ? kindOf(type) : 'line'),
        h('span', { class: 'sr' }, `${type ?? ''} `),
        shown(name) || '""',
      );
    return table(
      [t('Key'), [t('Size'), 'num'], [t('Expires in'), 'num']],
      rows
        .filter(([, type]) => type !== 'none')
        .map(([name, type, bytes, ttl]) => [
          opener(name, type),
          bytes == null ? '-' : size(bytes),
          ttl == null ? '-' : ttl < 0 ? t('never') : duration(ttl),
        ]),
    );
  }

  async function found(element) {
    const search = view.search;
    if (search.wantsMore) {
      const words = unescaped(search.words);
      const isGlob = /[*?[]/.test(search.words);
      if (!isGlob && !search.visited && words.length && !view.type && (await runDb([['EXISTS', words]]))[0] === 1)
        search.found.set(escaped(words), words);
      const glob = isGlob ? words : unescaped(`${escaped(words).replaceAll('\\\\', '?')}*`);
      await scan(
        search,
        ['MATCH', glob, ...(view.type ? ['TYPE', view.type] : [])],
        () => view.search === search && element.isConnected,
      );
      search.wantsMore = false;
    }
    const isDone = search.cursor === '0';
    return [
      heading(
        'h2',
        t('Keys found'),
        isDone
          ? t('{0} keys', number(search.found.size))
          : t('{0} keys among the first {1}', number(search.found.size), big(search.visited)),
      ),
      search.found.size > 0
        ? await keyTable([...search.found.values()].slice(-10 * FOUND_MAX))
        : isDone &&
          notice(t('No key matches'), h('p', {}, t('Try another name or type. Patterns may contain * and ?.'))),
      !isDone &&
        h(
          'div',
          { class: 'more' },
          button(t('Keep searching'), () => {
            search.wantsMore = true;
            list.reload();
          }),
        ),
    ];
  }

  async function walk() {
    const reply = Object.fromEntries(
      Array.from((await askDb(['MEMORY', 'PREFIXES']))[0], ([name, value]) => [text(name), value]),
    );
    const ofType = rows => rows.filter(([, type]) => !view.type || text(type) === view.type).map(groupOf);
    return { ...plain(reply), groups: ofType(reply.prefixes), largest: ofType(reply.largest) };
  }

  async function largest() {
    // Without the right to walk, the first keys of a scan stand in.
    const usage = await walk().catch(error => (error instanceof Failure ? null : Promise.reject(error)));
    if (!usage) {
      view.search = searchFor('');
      return found(list);
    }
    const chosen = usage.largest.filter(it => view.prefix == null || it.prefix === view.prefix).slice(0, 30);
    return chosen.length > 0 && [heading('h2', t('Largest keys')), await keyTable(chosen.map(it => it.pattern))];
  }

  function startSearch() {
    view.search = input.value ? searchFor(input.value) : null;
    list.reload();
  }

  function choose({ prefix = view.prefix, pattern }) {
    [view.prefix, input.value] = [prefix, pattern ? globOf(pattern) : ''];
    usage.reload();
    startSearch();
  }

  let wasComplete = true;
  const usage = region(async element => {
    const it = await walk();
    if (!it.complete) setTimeout(() => element.isConnected && element.reload(), 1000);
    else if (!wasComplete && !view.search) list.reload();
    wasComplete = it.complete;
    if (!it.keys && !it.visited)
      return notice(
        t('No keys yet'),
        h('p', {}, t('Try this in the command line:')),
        h('code', { class: 'sh' }, 'SET greeting hello'),
      );
    return [
      view.prefix == null
        ? h(
            'div',
            { class: 'types crumb' },
            Object.entries(typeNames()).map(([kind, name]) => h('span', {}, chip(kind), name)),
          )
        : h(
            'div',
            { class: 'crumb' },
            button(t('All keys'), () => choose({ prefix: null }), 'go'),
            h('span', { class: 'm' }, view.prefix),
          ),
      treemap(it.groups, view.prefix, choose),
      h(
        'p',
        { class: 'dim' },
        it.complete
          ? t('Measured over all {0} keys.', big(it.visited))
          : t('Estimated from {0} of {1} keys. The walk goes on.', big(it.visited), big(it.keys)),
      ),
    ];
  });
  if (input.value) view.search = searchFor(input.value);
  const list = region(element => (view.search ? found(element) : largest()));
  let typing;
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(startSearch, 250);
  };
  const types = h(
    'select',
    {
      'aria-label': t('Type'),
      onchange({ target }) {
        view.type = target.value;
        usage.reload();
        startSearch();
      },
    },
    h('option', { value: '' }, t('All types')),
    Object.entries(typeNames())
      .slice(0, -1)
      .map(([value, name]) => h('option', { value }, name)),
  );
  fill(side, notice(t('Choose a key to see its value')));
  if (view.key) open(view.key);
  function changed(key) {
    open(key);
    usage.reload();
    list.reload();
  }
  return h(
    'div',
    { class: 'keys' },
    h(
      'div',
      {},
      heading('h1', t('Memory by prefix')),
      h(
        'form',
        { class: 'find', role: 'search', onsubmit: event => event.preventDefault() },
        input,
        types,
        dbChooser(() => {
          open(null);
          redraw();
        }),
        button(t('New key'), () => createKey().then(key => key && changed(key))),
      ),
      usage,
      h('div', { class: 'page-gap' }, list),
    ),
    side,
  );
}
