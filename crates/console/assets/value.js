// The viewer and the editors of one key. A value is read in pages of 100 elements or 64 KB.

import { Failure, bytesOf, escaped, plain, readable, shown, split, text, unescaped } from './api.js';
import {
  bar,
  button,
  chip,
  commandLine,
  dialog,
  dim,
  duration,
  field,
  h,
  mono,
  notice,
  number,
  region,
  size,
  table,
} from './dom.js';
import { askDb, runDb, t } from './state.js';

const PAGE = 100;
const PAGE_BYTES = 65536;

export const typeNames = () => ({
  string: t('string'),
  hash: t('hash'),
  list: t('list'),
  set: t('set'),
  zset: t('sorted set'),
  stream: t('stream'),
  sketch: t('other types'),
});

/** @param {string} type */
export const kindOf = type => (Object.hasOwn(typeNames(), type) ? type : 'sketch');

// The options of a menu of the six core types.
export const typeOptions = () =>
  Object.entries(typeNames())
    .slice(0, -1)
    .map(([value, name]) => h('option', { value }, name));

/**
 * An input for bytes. Bytes that are no plain text are edited as \xff.
 * @param {string} name
 * @param {Uint8Array} bytes
 * @param {boolean} hasLines
 */
function bytesField(name, bytes = new Uint8Array(), hasLines = false) {
  const asText = readable(bytes, hasLines);
  const element = field(asText == null ? t('{0}, with escapes', name) : name, {
    tag: hasLines ? 'textarea' : 'input',
    class: 'm',
    value: asText ?? escaped(bytes),
  });
  return Object.assign(element, { read: () => (asText == null ? unescaped : bytesOf)(element.input.value) });
}

/** @param {number} ttl */
const secondsField = ttl =>
  field(t('Expires in seconds; empty for never'), { type: 'number', min: 1, value: ttl > 0 ? ttl : '' });

/** @param {...Command} commands */
const atomic = (...commands) => [['MULTI'], ...commands, ['EXEC']];

/**
 * @param {?Uint8Array} a
 * @param {Uint8Array} b
 */
const same = (a, b) => a != null && escaped(a) === escaped(b);

/** @param {Reply[]} flat */
const pairs = flat => Array.from({ length: flat.length / 2 }, (_, at) => flat.slice(2 * at, 2 * at + 2));

/**
 * Splits off the row after a page. Its first cell is the next cursor.
 * @param {Row[]} rows
 * @returns {Page}
 */
const firstPage = rows => [rows.slice(0, PAGE), rows[PAGE]?.[0] ?? null];

/** @param {Uint8Array} bytes */
const cell = bytes => mono(shown(bytes, 500));

/**
 * Positions in a list move, so an edit first makes sure that its element is still there.
 * @param {Uint8Array} key
 * @param {Row} row
 * @param {Command[]} commands
 */
async function atIndex(key, [index, value], commands) {
  if (!same((await askDb(['LINDEX', key, index]))[0], value))
    throw new Failure(t('The list has changed. Open the key again.'));
  return commands;
}

/** @type {Record<string, Collection>} The collections, by the name that TYPE gives. */
const TYPES = {
  hash: {
    count: 'HLEN',
    read: (key, cursor = 0) => ['HSCAN', key, cursor, 'COUNT', PAGE],
    async rows([cursor, flat], key) {
      const rows = pairs(flat);
      const [ttls] = rows.length
        ? await runDb([['HTTL', key, 'FIELDS', rows.length, ...rows.map(([name]) => name)]])
        : [];
      return [rows.map((row, at) => [...row, ttls[at]]), text(cursor) === '0' ? null : text(cursor)];
    },
    columns: () => [t('Field'), t('Value'), [t('Expires in'), 'num']],
    cells: ([name, value, ttl]) => [cell(name), cell(value), ttl >= 0 && duration(ttl)],
    form(key, row) {
      const name = bytesField(t('Field'), row?.[0]);
      const value = bytesField(t('Value'), row?.[1], true);
      const ttl = secondsField(row?.[2]);
      const expiry = () => (ttl.input.value ? [['HEXPIRE', key, ttl.input.value, 'FIELDS', 1, name.read()]] : []);
      const renamed = () => (row && !same(row[0], name.read()) ? [['HDEL', key, row[0]]] : []);
      return [[name, value, ttl], () => atomic(['HSET', key, name.read(), value.read()], ...expiry(), ...renamed())];
    },
    remove: (key, [name]) => [['HDEL', key, name]],
  },
  list: {
    count: 'LLEN',
    read: (key, start = 0) => ['LRANGE', key, start, start + PAGE - 1],
    rows: (values, key, start = 0) => [
      values.map((value, at) => [start + at, value]),
      values.length === PAGE ? start + PAGE : null,
    ],
    columns: () => [t('Index'), t('Value')],
    cells: ([index, value]) => [dim(index), cell(value)],
    form(key, row) {
      const value = bytesField(t('Value'), row?.[1], true);
      return [
        [value],
        () => (row ? atIndex(key, row, [['LSET', key, row[0], value.read()]]) : [['RPUSH', key, value.read()]]),
      ];
    },
    remove(key, row) {
      const marker = `ochre-console-removed-${Math.random()}`;
      return atIndex(key, row, atomic(['LSET', key, row[0], marker], ['LREM', key, 1, marker]));
    },
  },
  set: {
    count: 'SCARD',
    read: (key, cursor = 0) => ['SSCAN', key, cursor, 'COUNT', PAGE],
    rows: ([cursor, members]) => [members.map(member => [member]), text(cursor) === '0' ? null : text(cursor)],
    columns: () => [t('Member')],
    cells: ([member]) => [cell(member)],
    form(key, row) {
      const member = bytesField(t('Member'), row?.[0]);
      const renamed = () => (row && !same(row[0], member.read()) ? [['SREM', key, row[0]]] : []);
      return [[member], () => atomic(['SADD', key, member.read()], ...renamed())];
    },
    remove: (key, [member]) => [['SREM', key, member]],
  },
  zset: {
    count: 'ZCARD',
    read: (key, start = 0) => ['ZRANGE', key, start, start + PAGE - 1, 'REV', 'WITHSCORES'],
    rows: (rows, key, start = 0) => [rows, rows.length === PAGE ? start + PAGE : null],
    columns: () => [t('Member'), [t('Score'), 'num'], ['', 'w hide']],
    cells: ([member, score], [[, top]]) => [
      cell(member),
      String(score),
      top > 0 && top < Infinity && score > 0 && bar(score / top),
    ],
    form(key, row) {
      const member = bytesField(t('Member'), row?.[0]);
      const score = field(t('Score'), { required: true, value: String(row?.[1] ?? 0).replace('Infinity', 'inf') });
      // A transaction rolls nothing back, so an invalid score must fail before the old member goes.
      return [
        [member, score],
        async () => {
          const add = ['ZADD', key, score.input.value, member.read()];
          if (!row || same(row[0], member.read())) return [add];
          await askDb(add);
          return [['ZREM', key, row[0]]];
        },
      ];
    },
    remove: (key, [member]) => [['ZREM', key, member]],
  },
  stream: {
    count: 'XLEN',
    isAppendOnly: true,
    read: (key, end = '+') => ['XREVRANGE', key, end, '-', 'COUNT', PAGE],
    rows: rows => [rows, rows.length === PAGE ? `(${text(rows.at(-1)[0])}` : null],
    columns: () => [t('Entry'), t('Value')],
    cells: ([id, fields]) => [h('span', { class: 'm whole' }, text(id)), mono(commandLine(fields.slice(0, 40)))],
    form(key) {
      const fields = field(t('Fields and values, separated by blanks'), { class: 'm', required: true });
      return [[fields], () => [['XADD', key, '*', ...split(fields.input.value)]]];
    },
    remove: (key, [id]) => [['XDEL', key, id]],
  },
  array: {
    count: 'ARCOUNT',
    read: (key, start = 0) => ['ARSCAN', key, start, '18446744073709551614', 'LIMIT', PAGE + 1],
    rows: rows => firstPage(rows),
    columns: () => [t('Index'), t('Value')],
    cells: ([index, value]) => [dim(String(index)), cell(value)],
    form(key, row) {
      const index = field(t('Index'), { required: true, readonly: row != null, value: String(row?.[0] ?? '') });
      const value = bytesField(t('Value'), row?.[1], true);
      return [[index, value], () => [['ARSET', key, index.input.value, value.read()]]];
    },
    remove: (key, [index]) => [['ARDEL', key, index]],
  },
  'TSDB-TYPE': {
    isAppendOnly: true,
    read: (key, end = '+') => ['TS.REVRANGE', key, '-', end, 'COUNT', PAGE + 1],
    rows: rows => firstPage(rows),
    columns: () => [t('Time'), [t('Value'), 'num']],
    cells: ([time, value]) => [mono(new Date(Number(time)).toJSON() ?? String(time)), String(value)],
    form(key) {
      const time = field(t('Milliseconds since 1970; * for now'), { required: true, value: '*' });
      const value = field(t('Value'), { required: true });
      return [[time, value], () => [['TS.ADD', key, time.input.value, value.input.value]]];
    },
    remove: (key, [time]) => [['TS.DEL', key, time, time]],
  },
  vectorset: {
    count: 'VCARD',
    isAppendOnly: true,
    read: (key, start) => ['VRANGE', key, start ? new Uint8Array([...bytesOf('['), ...start]) : '-', '+', PAGE + 1],
    async rows(names, key) {
      const attributes = names.length ? await askDb(...names.map(name => ['VGETATTR', key, name])) : [];
      return firstPage(names.map((name, at) => [name, attributes[at]]));
    },
    columns: () => [t('Member'), t('Attributes')],
    cells: ([name, attributes]) => [cell(name), attributes && cell(attributes)],
    form(key) {
      const name = bytesField(t('Member'));
      const vector = field(t('Vector: numbers, separated by blanks'), { class: 'm', required: true });
      const values = () => split(vector.input.value);
      return [[name, vector], () => [['VADD', key, 'VALUES', values().length, ...values(), name.read()]]];
    },
    remove: (key, [name]) => [['VREM', key, name]],
  },
};

// The sketches, by the name that TYPE gives: the prefix of their commands, and the command that adds.
const SKETCHES = {
  'MBbloom--': ['BF', item => ['ADD', item]],
  MBbloomCF: ['CF', item => ['ADD', item]],
  'CMSk-TYPE': ['CMS', item => ['INCRBY', item, 1]],
  'TopK-TYPE': ['TOPK', item => ['ADD', item]],
  'TDIS-TYPE': ['TDIGEST', item => ['ADD', item]],
};

/**
 * Opens an editor. `commands` runs when the user confirms.
 * @param {string} title
 * @param {Form} form
 * @param {string} action
 */
const edit = (title, [fields, commands], action = t('Save')) =>
  dialog(title, fields, action, async () => askDb(...(await commands())));

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} [bytes]
 * @returns {Form}
 */
function stringForm(key, bytes) {
  const value = bytesField(t('Value'), bytes, true);
  return [[value], () => [['SET', key, value.read(), ...(bytes ? ['XX', 'KEEPTTL'] : ['NX'])]]];
}

/**
 * Indents JSON without parsing its numbers, which could lose digits.
 * @param {string} source
 */
function prettyJson(source) {
  try {
    if (typeof JSON.parse(source) !== 'object') return null;
  } catch {
    return null;
  }
  let depth = 0;
  const newLine = change => `\n${'  '.repeat(Math.min(20, (depth += change)))}`;
  const tokens = source.match(/"(?:\\.|[^"\\])*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g);
  return tokens.map((token, at) => {
    if (token === '{' || token === '[') return token + newLine(1);
    if (token === '}' || token === ']') return newLine(-1) + token;
    if (token === ',' || token === ':') return token === ',' ? `,${newLine(0)}` : ': ';
    return tokens[at + 1] === ':' ? h('b', {}, token) : token[0] === '"' ? token : h('i', {}, token);
  });
}

/**
 * @param {Uint8Array} key
 * @param {number} length
 * @param {AfterEdit} changed
 */
function stringValue(key, length, changed) {
  let start = 0;
  let asJson = true;
  const element = region(async () => {
    const command = ['GETRANGE', key, start, start + PAGE_BYTES - 1];
    const [bytes] = await askDb(command);
    const isWhole = start === 0 && bytes.length < PAGE_BYTES;
    const json = isWhole && readable(bytes, true) != null && prettyJson(text(bytes));
    const turn = (name, change) =>
      button(
        name,
        () => {
          change();
          element.reload();
        },
        'go',
      );
    return [
      h('pre', { tabindex: 0 }, (asJson && json) || shown(bytes, isWhole ? Infinity : bytes.length, true)),
      !isWhole &&
        h(
          'p',
          { class: 'dim more' },
          t(
            'Bytes {0} to {1} of {2}. A value of this size is not edited here.',
            number(start),
            number(start + bytes.length),
            number(length),
          ),
        ),
      h(
        'div',
        { class: 'more' },
        isWhole && button(t('Edit'), () => edit(shown(key), stringForm(key, bytes)).then(changed), 'go'),
        json && turn(asJson ? t('Show as text') : t('Show as JSON'), () => (asJson = !asJson)),
        start > 0 && turn(t('Previous'), () => (start -= PAGE_BYTES)),
        start + PAGE_BYTES < length && turn(t('Next'), () => (start += PAGE_BYTES)),
      ),
      h('code', { class: 'sh' }, commandLine(command)),
    ];
  });
  return element;
}

/**
 * A JSON document. A path selects a part, which is how a large document is read.
 * @param {Uint8Array} key
 * @param {number} bytes
 * @param {AfterEdit} changed
 */
function jsonValue(key, bytes, changed) {
  const path = field(t('Path'), { class: 'm', value: bytes < PAGE_BYTES ? '$' : '', onchange: () => element.reload() });
  const element = region(async () => {
    if (!path.input.value) return [];
    const command = ['JSON.GET', key, path.input.value];
    const [found] = await askDb(command);
    // The reply to a path that begins with `$` is a list of the matches.
    const isWhole = path.input.value === '$' && found?.length < PAGE_BYTES;
    const part = isWhole ? found.subarray(1, -1) : (found ?? new Uint8Array());
    function change() {
      const value = bytesField(t('Value'), part, true);
      edit(shown(key), [[value], () => [['JSON.SET', key, '$', value.read(), 'XX']]]).then(changed);
    }
    return [
      h('pre', { tabindex: 0 }, (part.length < PAGE_BYTES && prettyJson(text(part))) || shown(part, PAGE_BYTES, true)),
      isWhole && h('div', { class: 'more' }, button(t('Edit'), change, 'go')),
      h('code', { class: 'sh' }, commandLine(command)),
    ];
  });
  return [path, element];
}

/**
 * The buttons that edit and remove `row`, which is one of the page's `rows`.
 * @param {Uint8Array} key
 * @param {Collection} type
 * @param {Row} row
 * @param {Row[]} rows
 * @param {AfterEdit} changed
 */
function rowTools(key, type, row, rows, changed) {
  const canEdit = !type.isAppendOnly && !row.some(it => it?.length > PAGE_BYTES);
  function remove() {
    const cells = type.cells(row, rows).slice(0, 2);
    const summary = h(
      'p',
      {},
      cells.flatMap(it => [it, ' ']),
    );
    edit(t('Remove this element?'), [summary, () => type.remove(key, row)], t('Remove')).then(changed);
  }
  return [
    canEdit && button(t('Edit'), () => edit(shown(key), type.form(key, row)).then(changed), ''),
    button(t('Remove'), remove, ''),
  ];
}

/**
 * @param {Uint8Array} key
 * @param {Collection} type
 * @param {number} count
 * @param {AfterEdit} changed
 */
function collection(key, type, count, changed) {
  const cursors = [undefined];
  const element = region(async () => {
    const command = type.read(key, cursors.at(-1));
    const [rows, next] = await type.rows((await askDb(command))[0], key, cursors.at(-1));
    return [
      table(
        [...type.columns(), ['', 'tools']],
        rows.map(row => [...type.cells(row, rows), rowTools(key, type, row, rows, changed)]),
      ),
      h(
        'div',
        { class: 'more' },
        button(t('Add'), () => edit(shown(key), type.form(key), t('Add')).then(changed), 'go'),
        cursors.length > 1 &&
          button(
            t('Previous'),
            () => {
              cursors.pop();
              element.reload();
            },
            'go',
          ),
        next != null &&
          button(
            t('Next'),
            () => {
              cursors.push(next);
              element.reload();
            },
            'go',
          ),
        rows.length < count && dim(t('{0} of {1} are shown.', number(rows.length), number(count))),
      ),
      h('code', { class: 'sh' }, commandLine(command)),
    ];
  });
  return element;
}

/**
 * @param {Uint8Array} key
 * @param {string} type
 * @param {AfterEdit} changed
 */
async function sketch(key, type, changed) {
  if (!SKETCHES[type]) return notice(t('The console cannot show this type'));
  const [family, add] = SKETCHES[type];
  const reply = plain((await askDb([`${family}.INFO`, key]))[0]);
  const item = bytesField(t('Value'));
  function commands() {
    const [verb, ...rest] = add(item.read());
    return [[`${family}.${verb}`, key, ...rest]];
  }
  return [
    table(
      ['', ['', 'num']],
      (Array.isArray(reply) ? pairs(reply) : Object.entries(reply)).map(([name, value]) => [
        name,
        String(value ?? '-'),
      ]),
    ),
    h(
      'div',
      { class: 'more' },
      button(t('Add'), () => edit(shown(key), [[item], commands], t('Add')).then(changed), 'go'),
    ),
  ];
}

/**
 * A stream's consumer groups, with a warning for those that fall behind.
 * @param {Reply[]} groups
 */
export const groupTable = groups =>
  table(
    [
      [t('Group'), 'wrap'],
      [t('Consumers'), 'num'],
      [t('Pending'), 'num'],
      [t('Behind'), 'num'],
    ],
    groups.map(it => [
      shown(it.name),
      number(it.consumers),
      number(it.pending),
      it.lag == null ? '-' : h('span', { class: it.lag >= 1000 && 'red' }, number(it.lag)),
    ]),
  );

/**
 * The buttons that act on a whole key. `bytes` is its memory usage.
 * @param {Uint8Array} key
 * @param {number} ttl
 * @param {?number} bytes
 * @param {OnKey} onChange
 */
function keyTools(key, ttl, bytes, onChange) {
  function expire() {
    const seconds = secondsField(ttl);
    edit(shown(key), [
      [seconds],
      () => [seconds.input.value ? ['EXPIRE', key, seconds.input.value] : ['PERSIST', key]],
    ]).then(isDone => isDone && onChange(key));
  }
  function rename() {
    const name = bytesField(t('Name'), key);
    dialog(t('Rename'), name, t('Rename'), async () => {
      if ((await askDb(['RENAMENX', key, name.read()]))[0] === 0) throw new Failure(t('A key with this name exists.'));
    }).then(isDone => isDone && onChange(name.read()));
  }
  const remove = () =>
    edit(
      t('Delete this key?'),
      [h('p', {}, mono(shown(key)), bytes != null && ` (${size(bytes)})`), () => [['UNLINK', key]]],
      t('Delete'),
    ).then(isDone => isDone && onChange(null));
  return h(
    'div',
    { class: 'find' },
    button(t('Set expiry'), expire),
    button(t('Rename'), rename),
    button(t('Delete'), remove),
  );
}

/**
 * The view of a key. `onChange` gets the key's name after an edit, or null after its deletion.
 * @param {Uint8Array} key
 * @param {OnKey} onChange
 */
export function viewer(key, onChange) {
  const changed = isDone => isDone && onChange(key);
  return region(async () => {
    const [type, ttl] = await askDb(['TYPE', key], ['TTL', key]);
    const kind = kindOf(type);
    const title = h('h2', {}, chip(type === 'none' ? 'line' : kind), shown(key, 1000) || '""');
    if (type === 'none') return [title, notice(t('This key does not exist'))];
    const facts = await runDb([
      ['MEMORY', 'USAGE', key],
      [type === 'string' ? 'STRLEN' : (TYPES[type]?.count ?? 'EXISTS'), key],
    ]);
    const [bytes, count] = facts.map(it => (it instanceof Failure ? null : it));
    const fact = (name, value) => h('span', {}, `${name} `, h('b', {}, value));
    function value() {
      if (type === 'string') return stringValue(key, count, changed);
      if (type === 'ReJSON-RL') return jsonValue(key, bytes, changed);
      return TYPES[type] ? collection(key, TYPES[type], count, changed) : sketch(key, type, changed);
    }
    const groups = kind === 'stream' ? plain((await runDb([['XINFO', 'GROUPS', key]]))[0]) : [];
    return [
      title,
      h(
        'div',
        { class: 'facts' },
        h('span', {}, kind === 'sketch' ? type : typeNames()[kind]),
        bytes != null && fact(t('in memory'), size(bytes)),
        TYPES[type]?.count && count != null && fact(t('elements'), number(count)),
        fact(t('expires in'), ttl < 0 ? t('never') : duration(ttl)),
      ),
      keyTools(key, ttl, bytes, onChange),
      groups.length > 0 && [groupTable(groups), h('br')],
      await value(),
    ];
  });
}

// Asks for a name and a type, and then for the first value. Resolves to the name, or to null.
export async function createKey() {
  const name = bytesField(t('Name'));
  const type = field(t('Type'), { tag: 'select' }, typeOptions());
  const isNamed = await dialog(t('New key'), [name, type], t('Next'), async () => {
    if ((await askDb(['EXISTS', name.read()]))[0]) throw new Failure(t('A key with this name exists.'));
  });
  const key = name.read();
  return isNamed && (await edit(shown(key), TYPES[type.input.value]?.form(key) ?? stringForm(key))) ? key : null;
}
