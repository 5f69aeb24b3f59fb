// A JSON document as a tree, edited by path.
//
// A small part is read whole, and keeps the server's text, because a JavaScript number would lose digits.
// A large part is read one level and one page at a time, when it is open.
//
// An edit checks only the part that it replaces, so it leaves other clients' writes to other parts alone.
// Inside an array it checks the whole element, because an insertion gives the index to another element.

import { Failure, bytesOf, present, shown, text } from './api.js';
import { branch, button, dim, field, h, mono, number, size } from './dom.js';
import { valueRegion } from './seen.js';
import { askDb, t } from './state.js';

// The memory up to which a part is read whole.
const SMALL_BYTES = 32768;
const PAGE = 100;
// The levels of a small document that are open at first.
const OPEN_DEPTH = 2;

/** @param {string} source */
const tokensOf = source => source.match(/"(?:\\.|[^"\\])*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g) ?? [];

/**
 * Indents JSON without parsing its numbers. Returns null for anything but an object or an array.
 * @param {string} source
 */
export function prettyJson(source) {
  try {
    if (typeof JSON.parse(source) !== 'object') return null;
  } catch {
    return null;
  }
  let depth = 0;
  /** @param {number} change */
  const newLine = change => `\n${'  '.repeat(Math.min(20, (depth += change)))}`;
  const tokens = tokensOf(source);
  return tokens.map((token, at) => {
    if (token === '{' || token === '[') return token + newLine(1);
    if (token === '}' || token === ']') return newLine(-1) + token;
    if (token === ',' || token === ':') return token === ',' ? `,${newLine(0)}` : ': ';
    return tokens[at + 1] === ':' ? h('b', {}, token) : token[0] === '"' ? token : h('i', {}, token);
  });
}

/**
 * The names and texts of the members of an object, or the indexes and texts of the elements of an array.
 * @param {string} source Without blanks, as the server prints it.
 * @returns {[string | number, string][]}
 */
function split(source) {
  /** @type {string[][]} */
  const parts = [[]];
  let depth = 0;
  for (const token of tokensOf(source.slice(1, -1))) {
    if (token === '{' || token === '[') depth++;
    if (token === '}' || token === ']') depth--;
    if (token === ',' && depth === 0) parts.push([]);
    else parts[parts.length - 1].push(token);
  }
  return parts
    .filter(part => part.length > 0)
    .map((part, at) => (source[0] === '[' ? [at, part.join('')] : [JSON.parse(part[0]), part.slice(2).join('')]));
}

/**
 * @param {string} path
 * @param {string | number} name
 */
function childPath(path, name) {
  if (typeof name === 'number') return `${path}[${name}]`;
  // A quoted name in a path knows only these two escapes.
  return /^[a-z_]\w*$/i.test(name) ? `${path}.${name}` : `${path}["${name.replace(/["\\]/g, '\\$&')}"]`;
}

/**
 * A part whose text is known.
 * @param {?JsonPart} parent
 * @param {string | number} name
 * @param {string} source
 * @returns {JsonPart}
 */
function smallPart(parent, name, source) {
  const type = { '{': 'object', '[': 'array' }[source[0]] ?? 'value';
  const count = type === 'value' ? 0 : split(source).length;
  return { parent, name, path: parent ? childPath(parent.path, name) : '$', type, source, count };
}

/**
 * Reads parts from the server. Those that have gone meanwhile are left out.
 * @param {Uint8Array} key
 * @param {?JsonPart} parent
 * @param {(string | number)[]} names
 * @returns {Promise<JsonPart[]>}
 */
async function readParts(key, parent, names) {
  const paths = names.map(name => (parent ? childPath(parent.path, name) : '$'));
  /** @param {Reply} reply */
  const first = reply => text([reply].flat(2)[0]);
  const facts = await askDb(
    ...paths.flatMap(path => [
      ['JSON.TYPE', key, path],
      ['JSON.DEBUG', 'MEMORY', key, path],
    ]),
  );
  const all = names.map((name, at) => ({
    name,
    path: paths[at],
    type: String(first(facts[2 * at]) ?? ''),
    bytes: Number(first(facts[2 * at + 1])),
  }));
  const found = all.filter(it => it.type);
  /** @type {Fields} */
  const lengths = { object: 'JSON.OBJLEN', array: 'JSON.ARRLEN', string: 'JSON.STRLEN' };
  /** @param {(typeof all)[0]} it */
  const read = it => [it.bytes > SMALL_BYTES ? lengths[it.type] : 'JSON.GET', key, it.path];
  const replies = found.length ? (await askDb(...found.map(read))).map(first) : [];
  return found.flatMap((it, at) => {
    const reply = replies[at];
    if (reply == null || reply === '[]') return [];
    // The reply to a path that begins with `$` is a list of the matches.
    if (it.bytes <= SMALL_BYTES) return [smallPart(parent, it.name, String(reply).slice(1, -1))];
    return [{ ...it, parent, type: it.type === 'string' ? 'value' : it.type, count: Number(reply) }];
  });
}

/**
 * One page of the parts inside an object or an array.
 * @param {Uint8Array} key
 * @param {JsonPart} part
 * @param {number} start
 */
async function childrenOf(key, part, start) {
  if (part.source != null) {
    const page = split(part.source).slice(start, start + PAGE);
    return page.map(([name, source]) => smallPart(part, name, source));
  }
  const indexes = Array.from({ length: Math.min(PAGE, part.count - start) }, (_, at) => start + at);
  const [[members]] = part.type === 'object' ? await askDb(['JSON.OBJKEYS', key, part.path]) : [[]];
  const names = members?.slice(start, start + PAGE).map(text) ?? indexes;
  return names.length ? readParts(key, part, names) : [];
}

/**
 * The check that the path of `part` still leads to what the user has seen.
 * @param {Uint8Array} key
 * @param {JsonPart} part
 * @param {boolean} isReplaced Whether the part's own text matters, and not only its type.
 * @returns {Check}
 */
function checkOf(key, part, isReplaced) {
  let guarded = isReplaced ? part : null;
  for (let it = /** @type {?JsonPart} */ (part); it?.source != null; it = it.parent) {
    if (typeof it.name === 'number') guarded = it;
  }
  if (!guarded) return [['JSON.TYPE', key, part.path], part.type];
  return [['JSON.GET', key, guarded.path], `[${guarded.source}]`];
}

/**
 * The text of an editor's field. Throws unless it is JSON.
 * @param {{ input: { value: string } }} value
 */
function jsonIn({ input }) {
  try {
    JSON.parse(input.value);
  } catch {
    throw new Failure(t('This is not valid JSON. A string needs double quotes.'));
  }
  return input.value;
}

/**
 * The buttons that change a part.
 * @param {Uint8Array} key
 * @param {JsonPart} part
 * @param {Edit} edit
 */
function partTools(key, part, edit) {
  const { path, source } = part;
  /** @param {string} value */
  const valueField = value => field(t('Value, as JSON'), { tag: 'textarea', class: 'm', required: true, value });
  function replace() {
    const value = valueField(h('pre', {}, prettyJson(present(source)) ?? source).textContent);
    const writes = () => [['JSON.SET', key, path, jsonIn(value)]];
    edit(shown(path), [value, () => ({ checks: [checkOf(key, part, true)], writes: writes() })]);
  }
  function add() {
    const name = part.type === 'object' && field(t('Name'), { class: 'm' });
    const value = valueField('');
    /** @returns {Change} */
    function change() {
      const checks = [checkOf(key, part, false)];
      if (!name) return { checks, writes: [['JSON.ARRAPPEND', key, path, jsonIn(value)]] };
      const member = childPath(path, name.input.value);
      return {
        checks: [...checks, [['JSON.GET', key, member], '[]']],
        writes: [['JSON.SET', key, member, jsonIn(value)]],
      };
    }
    edit(shown(path), [[name, value], change], t('Add'));
  }
  function remove() {
    const change = () => ({ checks: [checkOf(key, part, true)], writes: [['JSON.DEL', key, path]] });
    edit(
      t('Remove this element?'),
      [h('p', {}, mono(`${shown(path)} = ${shown(present(source))}`)), change],
      t('Remove'),
    );
  }
  /**
   * @param {string} label
   * @param {() => void} onclick
   */
  const tool = (label, onclick) => h('button', { 'aria-label': `${label} ${shown(path)}`, onclick }, label);
  return h(
    'span',
    { class: 'tools' },
    part.type !== 'value' && tool(t('Add'), add),
    source != null && tool(t('Edit'), replace),
    source != null && part.parent && tool(t('Remove'), remove),
  );
}

/**
 * The name of a part, and its value or its length.
 * @param {JsonPart} part
 */
function labelOf({ parent, name, type, source, count }) {
  const title = h('b', {}, parent ? shown(name) || '""' : '$');
  if (type !== 'value') return mono([title, ' ', dim(type === 'array' ? `[${number(count)}]` : `{${number(count)}}`)]);
  if (source == null) return mono([title, ': ', dim(t('a string of {0}', size(count)))]);
  const value = shown(bytesOf(source), 500);
  return mono([title, ': ', source[0] === '"' ? value : h('i', {}, value)]);
}

/**
 * The view of a document.
 * @param {Uint8Array} key
 * @param {Edit} edit
 */
export function jsonTree(key, edit) {
  /** @type {Map<string, boolean>} The parts that the user has opened or closed, by path. */
  const toggled = new Map();
  /** @type {Map<string, number>} The start of each part's page, by path. */
  const starts = new Map();

  /** @param {JsonPart} part */
  function pager({ path, count }) {
    const start = starts.get(path) ?? 0;
    /** @param {number} index */
    function turnTo(index) {
      starts.set(path, Math.max(0, Math.min(count - 1, index)));
      element.reload();
    }
    const first = h('input', {
      type: 'number',
      min: 0,
      value: start,
      'aria-label': t('First element shown'),
      onchange() {
        turnTo(Math.trunc(first.valueAsNumber) || 0);
      },
    });
    const previous = start > 0 && button(t('Previous'), () => turnTo(start - PAGE), 'go');
    const next = start + PAGE < count && button(t('Next page'), () => turnTo(start + PAGE), 'go');
    return (previous || next) && h('div', { class: 'find' }, first, previous, next);
  }

  /**
   * @param {JsonPart} part
   * @param {number} levels The levels that are open unless the user has closed them.
   * @param {Check[]} seen
   * @returns {Promise<Content>}
   */
  async function item(part, levels, seen) {
    if (part.source != null && part.parent?.source == null) seen.push(checkOf(key, part, true));
    const tools = partTools(key, part, edit);
    if (part.type === 'value') return h('li', {}, h('div', {}, labelOf(part), tools));
    const isOpen = toggled.get(part.path) ?? levels > 0;
    const items = [];
    for (const child of isOpen ? await childrenOf(key, part, starts.get(part.path) ?? 0) : []) {
      items.push(await item(child, levels - 1, seen));
    }
    const inner = isOpen && [pager(part), h('ul', { class: 'tree' }, items)];
    const toggle = () => toggled.set(part.path, !isOpen) && element.reload();
    return branch(`part-${part.path}`, labelOf(part), tools, inner, toggle);
  }

  /** @type {Region} */
  const element = valueRegion(key, async seen => {
    const [root] = await readParts(key, null, ['']);
    return root && h('ul', { class: 'tree json' }, await item(root, root.source == null ? 1 : OPEN_DEPTH, seen));
  });
  return element;
}
