// Indexes: the list of the search indexes, and the results of a query as a table.

import { ask, bytesOf, escaped, fieldsOf, plain, shown, text } from './api.js';
import { button, commandLine, dim, fill, h, heading, mono, notice, number, region, size, wide } from './dom.js';
import { byName } from './scan.js';
import { t } from './state.js';

const PAGE = 20;
const REFRESH = 5;

/**
 * The replies of FT.INFO, in the order of their names. `name` has the bytes of each.
 * @returns {Promise<Index[]>}
 */
async function loadIndexes() {
  const [names] = await ask(['FT._LIST']);
  names.sort((a, b) => byName(text(a), text(b)));
  const infos = names.length
    ? /** @type {MapReply<IndexInfo>[]} */ (await ask(...names.map(name => ['FT.INFO', name])))
    : [];
  return infos.map((info, at) => ({ ...plain(info), name: names[at] }));
}

/**
 * @param {Index[]} indexes
 * @param {(index: Index) => void} choose
 */
function indexTable(indexes, choose) {
  /** @param {Index} it */
  const row = it => [
    h('button', { class: 'go m', id: `index-${shown(it.name)}`, onclick: () => choose(it) }, shown(it.name)),
    [`${it.index_definition.key_type} `, mono(it.index_definition.prefixes.map(prefix => `${prefix}*`).join(' '))],
    it.attributes.map(({ attribute, type }) => [mono(shown(attribute)), ' ', dim(type), ' ']),
    [number(it.num_docs), Number(it.indexing) > 0 && dim(` (${number(100 * it.percent_indexed)} %)`)],
    h('span', { class: it.hash_indexing_failures > 0 && 'red' }, number(it.hash_indexing_failures)),
    size(it.total_index_memory_sz_mb * 2 ** 20),
  ];
  const columns = [
    [t('Name'), 'name'],
    [t('Keys'), 'hide'],
    t('Fields'),
    [t('Documents'), 'num'],
    [t('Failures'), 'num'],
    [t('Size'), 'num hide'],
  ];
  return wide(t('Indexes'), columns, indexes.map(row));
}

/**
 * One page of results. Each field of the index but a vector is a column.
 * @param {Index} index
 * @param {string} query
 * @param {number} start
 * @param {(start: number) => void} turnTo
 */
async function results(index, query, start, turnTo) {
  const names = index.attributes.filter(it => it.type !== 'VECTOR').map(it => it.attribute);
  /** @type {['FT.SEARCH', ...Command]} */
  const command = ['FT.SEARCH', index.name, query, 'RETURN', names.length, ...names, 'LIMIT', start, PAGE];
  const reply = fieldsOf((await ask(command))[0]);
  /** @param {SearchResult} result */
  const row = result => {
    const { id, extra_attributes: pairs } = fieldsOf(result);
    const values = pairs ? fieldsOf(pairs) : {};
    const link = `#keys?${new URLSearchParams({ db: '0', key: escaped(id) })}`;
    /** @param {string} name */
    const cell = name => Object.hasOwn(values, name) && mono(shown(values[name] ?? '', 200));
    return [h('a', { class: 'go m whole', href: link }, shown(id)), ...names.map(cell)];
  };
  const total = reply.total_results;
  const columns = [t('Key'), ...names.map(name => [shown(name), 'cell'])];
  return [
    reply.warning?.map(words => h('p', { class: 'red' }, text(words))),
    reply.results.length ? wide(t('Results'), columns, reply.results.map(row)) : notice(t('No document matches')),
    h(
      'div',
      { class: 'more' },
      start > 0 && button(t('Previous'), () => turnTo(start - PAGE), 'go'),
      start + PAGE < total && button(t('Next page'), () => turnTo(start + PAGE), 'go'),
      reply.results.length > 0 &&
        dim(t('{0} to {1} of {2}', number(start + 1), number(start + reply.results.length), number(total))),
    ),
    h('code', { class: 'sh' }, commandLine(command.map(it => (typeof it === 'string' ? bytesOf(it) : it)))),
  ];
}

/**
 * The query field of an index, and its results.
 * @param {Index} index
 */
function querying(index) {
  let query = '*';
  let start = 0;
  const input = h('input', { class: 'm', value: query, 'aria-label': t('Query'), spellcheck: 'false' });
  /** @param {number} first */
  function turnTo(first) {
    start = first;
    found.reload();
  }
  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    query = input.value.trim() || '*';
    turnTo(0);
  }
  const found = region(() => results(index, query, start, turnTo));
  return [
    heading('h2', t('Query {0}', shown(index.name))),
    h('form', { class: 'find', onsubmit }, input, h('button', { class: 'act' }, t('Search'))),
    found,
  ];
}

// The screen.
export function indexes() {
  const lower = h('section');
  /** @param {Index} index */
  const choose = index => fill(lower, querying(index));
  const list = region(async () => {
    const all = await loadIndexes();
    if (!all.length) {
      const example = h('code', { class: 'sh' }, 'FT.CREATE books PREFIX 1 book: SCHEMA title TEXT');
      return notice(t('No indexes yet'), h('p', {}, t('Try this in the command line:')), example);
    }
    if (!lower.hasChildNodes()) choose(all[0]);
    return indexTable(all, choose);
  }, REFRESH);
  return h('div', { class: 'page' }, heading('h1', t('Indexes')), list, lower);
}
