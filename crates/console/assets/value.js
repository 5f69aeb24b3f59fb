// The viewer and the editors of one key. A value is read in pages of 100 elements or 64 KB.

import {
  Failure,
  bytesOf,
  escaped,
  orNull,
  plain,
  readable,
  shown,
  split,
  text,
  unescaped,
  withEscapes,
} from './api.js';
import { DECODED_MAX, decode } from './decode.js';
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
  moment,
  mono,
  notice,
  number,
  region,
  size,
  table,
} from './dom.js';
import { jsonTree, prettyJson } from './json.js';
import { globOf, isFinished, keepSearching, scan, searchField, searchFor, sortedNames, typed } from './scan.js';
import { REFRESH, seenIn, valueRegion } from './seen.js';
import { seriesChart } from './series.js';
import { S, askDb, runDb, t } from './state.js';
import { storeFor } from './store.js';

const PAGE = 100;
const PAGE_BYTES = 65536;
// The part of a decoded value that a row shows.
const LINE_BYTES = 120;

/** @returns {Fields} */
export const typeNames = () => ({
  string: t('string'),
  hash: t('hash'),
  list: t('list'),
  set: t('set'),
  zset: t('sorted set'),
  stream: t('stream'),
  sketch: t('other types'),
});

// The names of the other types that have a view of their own, by the name that TYPE gives.
/** @returns {Fields} */
export const otherNames = () => ({ 'ReJSON-RL': 'JSON', 'TSDB-TYPE': t('time series') });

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
  const lines = readable(bytes, hasLines);
  // A textarea has only LF. CRLF is put back if all lines end so; a mixture needs escapes.
  const ends = [...new Set(lines?.match(/\r?\n/g))];
  const asText = ends.length > 1 ? null : lines;
  const element = field(asText == null ? t('{0}, with escapes', name) : name, {
    tag: hasLines ? 'textarea' : 'input',
    class: 'm',
    value: asText ?? withEscapes(bytes, hasLines),
  });
  const read = () =>
    asText == null ? unescaped(element.input.value) : bytesOf(element.input.value.replaceAll('\n', ends[0] ?? '\n'));
  return Object.assign(element, { read });
}

/** @param {number} ttl */
const secondsField = ttl =>
  field(t('Expires in seconds; empty for never'), { type: 'number', min: 1, value: ttl > 0 ? ttl : '' });

/**
 * @param {Uint8Array | undefined} a
 * @param {Uint8Array} b
 */
const same = (a, b) => a != null && escaped(a) === escaped(b);

/**
 * @template T
 * @param {T[]} flat
 */
const pairs = flat => Array.from({ length: flat.length / 2 }, (_, at) => flat.slice(2 * at, 2 * at + 2));

/**
 * Splits off the row after a page. Its first cell is the next cursor.
 * @template {[Word, Reply]} R
 * @param {R[]} rows
 * @returns {Page<R, R[0]>}
 */
const firstPage = rows => [rows.slice(0, PAGE), rows[PAGE]?.[0] ?? null];

/**
 * A decoded value, folded to one line. The bytes follow the text, because MessagePack is only a guess.
 * @param {Decoded} decoded
 */
function decodedCell({ format, text: words, bytes }) {
  const line = [dim(format), ' ', mono(shown(words.slice(0, 1000).replace(/\n */g, ' '), LINE_BYTES))];
  return h('details', {}, h('summary', {}, line), h('pre', { tabindex: 0 }, words, '\n\n', dim(shown(bytes, 100))));
}

/** @param {Uint8Array | Decoded} value */
const cell = value => (value instanceof Uint8Array ? mono(shown(value, 500)) : decodedCell(value));

/**
 * Adds its TTL to each pair of a field and its value.
 * @param {Uint8Array} key
 * @param {Bulk[][]} rows
 * @returns {Promise<HashRow[]>}
 */
async function withTtls(key, rows) {
  const [ttls] = rows.length ? await runDb([['HTTL', key, 'FIELDS', rows.length, ...rows.map(([name]) => name)]]) : [];
  return rows.map(([name, value], at) => [name, value, orNull(ttls)?.[at] ?? null]);
}

/**
 * Adds its TTL to each member of a set.
 * @param {Uint8Array} key
 * @param {Bulk[]} members
 * @returns {Promise<SetRow[]>}
 */
async function withMemberTtls(key, members) {
  const [ttls] = members.length ? await runDb([['STTL', key, 'MEMBERS', members.length, ...members]]) : [];
  return members.map((member, at) => [member, orNull(ttls)?.[at] ?? null]);
}

/**
 * The editor of a member of a set. A new name keeps the TTL.
 * @param {Uint8Array} key
 * @param {SetRow} [row]
 * @returns {Form}
 */
function memberForm(key, row) {
  const member = bytesField(t('Member'), row?.[0]);
  const ttl = secondsField(row?.[1] ?? -1);
  const shownTtl = ttl.input.value;
  /** @returns {Change} */
  function change() {
    const name = member.read();
    const isSameMember = same(row?.[0], name);
    if (isSameMember && ttl.input.value === shownTtl) return { writes: [] };
    const hadTtl = shownTtl !== '';
    /** @type {Check[]} A TTL that the user has not seen would be dropped. */
    const checks = row && !hadTtl ? [[['SPEXPIRETIME', key, 'MEMBERS', 1, row[0]], -1]] : [];
    const add = ttl.input.value ? ['SADDEX', key, 'EX', ttl.input.value, 'MEMBERS', 1, name] : ['SADD', key, name];
    if (isSameMember) return { checks, writes: [ttl.input.value ? add : ['SPERSIST', key, 'MEMBERS', 1, name]] };
    checks.push([['SISMEMBER', key, name], 0]);
    return { checks, writes: row ? [add, ['SREM', key, row[0]]] : [add] };
  }
  return [[member, ttl], change];
}

/**
 * One page of the fields of a hash that match a search. The scan reads only names.
 * @param {Uint8Array} key
 * @param {Search} search
 * @param {number} start
 * @returns {Promise<Page<HashRow, number>>}
 */
async function foundFields(key, search, start = 0) {
  // A scan may take long to reach the field with exactly this name.
  const exact = typed(search.words);
  search.found.set(escaped(exact), exact);
  if (search.wantsMore) await scan(search, ['HSCAN', key], ['MATCH', globOf(search.words), 'NOVALUES'], PAGE);
  const names = sortedNames(search, start + PAGE).slice(start);
  const [values] = await askDb(['HMGET', key, ...names]);
  const rows = names.flatMap((name, at) => (values[at] ? [[name, values[at]]] : []));
  return [await withTtls(key, rows), start + PAGE < search.found.size ? start + PAGE : null];
}

/** @type {Collections} The collections, by the name that TYPE gives. */
const TYPES = {
  hash: {
    count: 'HLEN',
    read: (key, cursor = 0) => ['HSCAN', key, cursor, 'COUNT', PAGE],
    rows: async ([cursor, flat], key) => [await withTtls(key, pairs(flat)), text(cursor) === '0' ? null : text(cursor)],
    columns: () => [[t('Field'), 'name'], t('Value'), [t('Expires in'), 'num']],
    cells: ([name, value, ttl]) => [cell(name), cell(value), ttl != null && ttl >= 0 && duration(ttl)],
    form(key, row) {
      const name = bytesField(t('Field'), row?.[0]);
      const value = bytesField(t('Value'), row?.[1], true);
      const ttl = secondsField(row?.[2] ?? -1);
      const shownTtl = ttl.input.value;
      /** @returns {Change} */
      function change() {
        const pair = [name.read(), value.read()];
        const isSameField = same(row?.[0], name.read());
        const keepsTtl = isSameField && ttl.input.value === shownTtl;
        const expiry = keepsTtl ? ['KEEPTTL'] : ttl.input.value ? ['EX', ttl.input.value] : [];
        const writes = [['HSETEX', key, ...expiry, 'FIELDS', 1, ...pair]];
        /** @type {Check[]} A TTL that another client has set would be dropped. */
        const checks = row && !shownTtl && !keepsTtl ? [[['HPEXPIRETIME', key, 'FIELDS', 1, row[0]], -1]] : [];
        if (isSameField) return { checks, writes };
        checks.push([['HGET', key, name.read()], null]);
        return { checks, writes: row ? [...writes, ['HDEL', key, row[0]]] : writes };
      }
      return [[name, value, ttl], change];
    },
    check: (key, [name, value]) => [['HGET', key, name], value],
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
      return [[value], () => ({ writes: [row ? ['LSET', key, row[0], value.read()] : ['RPUSH', key, value.read()]] })];
    },
    check: (key, [index, value]) => [['LINDEX', key, index], value],
    remove(key, row) {
      const marker = `ochre-console-removed-${Math.random()}`;
      return [
        ['LSET', key, row[0], marker],
        ['LREM', key, 1, marker],
      ];
    },
  },
  set: {
    count: 'SCARD',
    read: (key, cursor = 0) => ['SSCAN', key, cursor, 'COUNT', PAGE],
    rows: async ([cursor, all], key) => [await withMemberTtls(key, all), text(cursor) === '0' ? null : text(cursor)],
    columns: () => [t('Member'), [t('Expires in'), 'num']],
    cells: ([member, ttl]) => [cell(member), ttl != null && ttl >= 0 && duration(ttl)],
    form: memberForm,
    check: (key, [member]) => [['SISMEMBER', key, member], 1],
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
      /** @returns {Change} */
      function change() {
        // An invalid score must fail before the old member goes.
        const writes = [['ZADD', key, score.input.value, member.read()]];
        if (same(row?.[0], member.read())) return { writes };
        return {
          checks: [[['ZSCORE', key, member.read()], null]],
          writes: row ? [...writes, ['ZREM', key, row[0]]] : writes,
        };
      }
      return [[member, score], change];
    },
    check: (key, [member, score]) => [['ZSCORE', key, member], score],
    remove: (key, [member]) => [['ZREM', key, member]],
  },
  stream: {
    count: 'XLEN',
    isAppendOnly: true,
    read: (key, end = '+') => ['XREVRANGE', key, end, '-', 'COUNT', PAGE],
    rows: rows => [rows, rows.length === PAGE ? `(${text(rows[PAGE - 1][0])}` : null],
    columns: () => [t('Entry'), t('Value')],
    cells: ([id, fields]) => [h('span', { class: 'm whole' }, text(id)), mono(commandLine(fields.slice(0, 40)))],
    form(key) {
      const fields = field(t('Fields and values, separated by blanks'), { class: 'm', required: true });
      return [[fields], () => ({ writes: [['XADD', key, '*', ...split(fields.input.value)]] })];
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
      /** @returns {Change} */
      const change = () => ({
        checks: row ? [] : [[['ARGET', key, index.input.value], null]],
        writes: [['ARSET', key, index.input.value, value.read()]],
      });
      return [[index, value], change];
    },
    check: (key, [index, value]) => [['ARGET', key, index], value],
    remove: (key, [index]) => [['ARDEL', key, index]],
  },
  'TSDB-TYPE': {
    isAppendOnly: true,
    read: (key, end = '+') => ['TS.REVRANGE', key, '-', end, 'COUNT', PAGE + 1],
    rows: rows => firstPage(rows),
    columns: () => [t('Time'), [t('Value'), 'num']],
    cells: ([time, value]) => [mono(moment(Number(time)) ?? String(time)), String(value)],
    form(key) {
      const time = field(t('Milliseconds since 1970; * for now'), { required: true, value: '*' });
      const value = field(t('Value'), { required: true });
      /** @returns {Change} */
      const change = () => ({
        checks: time.input.value === '*' ? [] : [[['TS.RANGE', key, time.input.value, time.input.value], null]],
        writes: [['TS.ADD', key, time.input.value, value.input.value]],
      });
      return [[time, value], change];
    },
    check: (key, [time, value]) => [['TS.RANGE', key, time, time], Number.isNaN(value) ? 'NaN' : value],
    remove: (key, [time]) => [['TS.DEL', key, time, time]],
  },
  vectorset: {
    count: 'VCARD',
    isAppendOnly: true,
    read: (key, start) => ['VRANGE', key, start ? new Uint8Array([...bytesOf('['), ...start]) : '-', '+', PAGE + 1],
    async rows(names, key) {
      const attributes = names.length
        ? /** @type {(Bulk | null)[]} */ (await askDb(...names.map(name => ['VGETATTR', key, name])))
        : [];
      return firstPage(names.map((name, at) => [name, attributes[at]]));
    },
    columns: () => [t('Member'), t('Attributes')],
    cells: ([name, attributes]) => [cell(name), attributes && cell(attributes)],
    form(key) {
      const name = bytesField(t('Member'));
      const vector = field(t('Vector: numbers, separated by blanks'), { class: 'm', required: true });
      const values = () => split(vector.input.value);
      /** @returns {Change} */
      const change = () => ({
        checks: [[['VISMEMBER', key, name.read()], 0]],
        writes: [['VADD', key, 'VALUES', values().length, ...values(), name.read()]],
      });
      return [[name, vector], change];
    },
    check: (key, [name, attributes]) => [['VGETATTR', key, name], attributes],
    remove: (key, [name]) => [['VREM', key, name]],
  },
};

// The sketches, by the name that TYPE gives: the prefix of their commands, and the command that adds.
/** @type {Record<string, [string, (item: Word) => Command]>} */
const SKETCHES = {
  'MBbloom--': ['BF', item => ['ADD', item]],
  MBbloomCF: ['CF', item => ['ADD', item]],
  'CMSk-TYPE': ['CMS', item => ['INCRBY', item, 1]],
  'TopK-TYPE': ['TOPK', item => ['ADD', item]],
  'TDIS-TYPE': ['TDIGEST', item => ['ADD', item]],
};

/**
 * Opens an editor of a key that had `type`. The form's change is stored when the user confirms.
 * @param {Uint8Array} key
 * @param {string} type
 * @param {() => Promise<unknown>} onStored Runs before the editor closes.
 * @returns {Edit}
 */
const editorOf =
  (key, type, onStored = async () => {}) =>
  (title, [fields, change], action = t('Save')) => {
    const store = storeFor(key, type, action);
    return dialog(title, fields, action, () => store(change()).then(onStored));
  };

/**
 * Makes a form's change depend on a row being as it was read.
 * @param {?Check} check
 * @param {Form} form
 * @returns {Form}
 */
function guarded(check, [fields, change]) {
  function checked() {
    const { checks = [], writes } = change();
    return { checks: check ? [check, ...checks] : checks, writes };
  }
  return [fields, checked];
}

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} [bytes]
 * @returns {Form}
 */
function stringForm(key, bytes) {
  const value = bytesField(t('Value'), bytes, true);
  return [[value], () => ({ checks: [[['GET', key], bytes]], writes: [['SET', key, value.read(), 'KEEPTTL']] })];
}

/**
 * Decodes a string whose first page is `bytes`.
 * @param {Uint8Array} key
 * @param {Uint8Array} bytes
 * @param {number} length
 */
async function decodeString(key, bytes, length) {
  if (length > DECODED_MAX || readable(bytes.subarray(0, 1), true) != null) return null;
  return decode(length > bytes.length ? (await askDb(['GETRANGE', key, 0, DECODED_MAX - 1]))[0] : bytes);
}

/**
 * @param {Uint8Array} key
 * @param {Edit} edit
 */
function stringValue(key, edit) {
  let start = 0;
  let isRaw = false;
  /**
   * @param {string} name
   * @param {() => unknown} change
   */
  function turn(name, change) {
    function onclick() {
      change();
      element.reload();
    }
    return button(name, onclick, 'go');
  }
  const element = valueRegion(key, async seen => {
    /** @type {['GETRANGE', ...Command]} */
    const command = ['GETRANGE', key, start, start + PAGE_BYTES - 1];
    const [bytes, length] = await askDb(command, ['STRLEN', key]);
    seen.push([command, bytes], [['STRLEN', key], length]);
    const decoded = start === 0 && (await decodeString(key, bytes, length));
    if (decoded && !isRaw) {
      return [
        h('p', { class: 'dim' }, t('Decoded from {0}. This view is read-only.', decoded.format)),
        h('pre', { tabindex: 0 }, (decoded.format === 'gzip' && prettyJson(decoded.text)) || decoded.text),
        h(
          'div',
          { class: 'more' },
          turn(t('Show the bytes'), () => (isRaw = true)),
        ),
      ];
    }
    const isWhole = start === 0 && bytes.length < PAGE_BYTES;
    const json = isWhole && readable(bytes, true) != null && prettyJson(text(bytes));
    return [
      h('pre', { tabindex: 0 }, (!isRaw && json) || shown(bytes, isWhole ? Infinity : bytes.length, true)),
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
        isWhole && button(t('Edit'), () => edit(shown(key), stringForm(key, bytes)), 'go'),
        json && turn(isRaw ? t('Show as JSON') : t('Show as text'), () => (isRaw = !isRaw)),
        decoded && turn(t('Show decoded'), () => (isRaw = false)),
        start > 0 && turn(t('Previous'), () => (start -= PAGE_BYTES)),
        start + PAGE_BYTES < length && turn(t('Next page'), () => (start += PAGE_BYTES)),
      ),
      h('code', { class: 'sh' }, commandLine(command)),
    ];
  });
  return element;
}

/**
 * The cells of `row`, which is one of the page's `rows`, and its buttons. A decoded row is not edited.
 * @param {Uint8Array} key
 * @param {Collection} type
 * @param {Row} row
 * @param {Row[]} rows
 * @param {Edit} edit
 * @param {Budget} budget
 */
async function tableRow(key, type, row, rows, edit, budget) {
  /** @type {(Decoded | null)[]} */
  const decoded = [];
  for (const value of row) decoded.push(await decode(value, budget));
  const cells = () =>
    type.cells(
      row.map((it, at) => decoded[at] ?? it),
      rows,
    );
  const isLarge = row.some(it => it instanceof Uint8Array && it.length > PAGE_BYTES);
  const canEdit = !type.isAppendOnly && !decoded.some(Boolean) && !isLarge;
  const check = type.check?.(key, row) ?? null;
  function remove() {
    const summary = h(
      'div',
      {},
      cells()
        .slice(0, 2)
        .flatMap(it => [it, ' ']),
    );
    edit(t('Remove this element?'), guarded(check, [summary, () => ({ writes: type.remove(key, row) })]), t('Remove'));
  }
  const tools = [
    canEdit && button(t('Edit'), () => edit(shown(key), guarded(check, type.form(key, row))), ''),
    button(t('Remove'), remove, ''),
  ];
  return [...cells(), tools];
}

/**
 * The table of a collection. That of a hash has a search for fields.
 * @param {Uint8Array} key
 * @param {Collection} type
 * @param {Edit} edit
 */
function collection(key, type, edit) {
  /** @type {(Word | undefined)[]} */
  let cursors = [undefined];
  /** @type {?Search} */
  let search = null;
  const input = searchField(t('Part of a field, or a pattern'), {}, () => {
    search = input.value ? searchFor(input.value) : null;
    turnTo([undefined]);
  });
  /** @param {typeof cursors} newCursors */
  function turnTo(newCursors) {
    cursors = newCursors;
    element.reload();
  }
  const element = valueRegion(key, async seen => {
    const current = search;
    const cursor = cursors.at(-1);
    const command = type.read(key, cursor);
    const [rows, next] = current
      ? await foundFields(key, current, Number(cursor ?? 0))
      : await type.rows((await askDb(command))[0], key, cursor);
    const [count] = type.count ? await runDb([[type.count, key]]) : [];
    if (type.count && typeof count === 'number') seen.push([[type.count, key], count]);
    seen.push(...rows.flatMap(row => (type.check ? [type.check(key, row)] : [])));
    const budget = { bytes: DECODED_MAX };
    const cells = [];
    for (const row of rows) cells.push(await tableRow(key, type, row, rows, edit, budget));
    return [
      table([...type.columns(), ['', 'tools']], cells),
      current && isFinished(current) && rows.length === 0 && notice(t('No field matches')),
      current && keepSearching(current, element),
      h(
        'div',
        { class: 'more' },
        button(t('Add'), () => edit(shown(key), type.form(key), t('Add')), 'go'),
        cursors.length > 1 && button(t('Previous'), () => turnTo(cursors.slice(0, -1)), 'go'),
        next != null && button(t('Next page'), () => turnTo([...cursors, next]), 'go'),
        typeof count === 'number' &&
          rows.length < count &&
          dim(t('{0} of {1} are shown.', number(rows.length), number(count))),
      ),
      !current && h('code', { class: 'sh' }, commandLine(command)),
    ];
  });
  return [type === TYPES.hash && h('div', { class: 'find' }, input), element];
}

/**
 * @param {Uint8Array} key
 * @param {string} type
 * @param {Edit} edit
 */
async function sketch(key, type, edit) {
  if (!SKETCHES[type]) return notice(t('The console cannot show this type'));
  const [family, add] = SKETCHES[type];
  const reply = plain(
    /** @type {MapReply<Fields> | (string | number)[]} */ ((await askDb([`${family}.INFO`, key]))[0]),
  );
  const item = bytesField(t('Value'));
  function change() {
    const [verb, ...rest] = add(item.read());
    return { writes: [[`${family}.${verb}`, key, ...rest]] };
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
      button(t('Add'), () => edit(shown(key), [[item], change], t('Add')), 'go'),
    ),
  ];
}

/**
 * A stream's consumer groups, with a warning for those that fall behind.
 * @param {ConsumerGroup[]} groups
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
 * @param {string} type
 * @param {number} ttl
 * @param {?number} bytes
 * @param {Element} view Shows the key's value.
 * @param {OnKey} onChange
 */
function keyTools(key, type, ttl, bytes, view, onChange) {
  /** @type {Edit} */
  function edit(title, [fields, change], action) {
    // The key may be a lock that has got another holder, so its value must be the one that is shown at the click.
    const checks = seenIn(view);
    return editorOf(key, type)(title, [fields, () => ({ ...change(), checks, isOfKey: true })], action);
  }
  function expire() {
    const seconds = secondsField(ttl);
    edit(shown(key), [
      [seconds],
      () => ({ writes: [seconds.input.value ? ['EXPIRE', key, seconds.input.value] : ['PERSIST', key]] }),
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
      [h('p', {}, mono(shown(key)), bytes != null && ` (${size(bytes)})`), () => ({ writes: [['UNLINK', key]] })],
      t('Delete'),
    ).then(isDone => isDone && onChange(null));
  // With an id, a button that has the focus does not stop the refresh.
  /**
   * @param {string} id
   * @param {string} label
   * @param {() => unknown} onclick
   */
  const tool = (id, label, onclick) => Object.assign(button(label, onclick), { id });
  return h(
    'div',
    { class: 'find' },
    tool('expire', t('Set expiry'), expire),
    tool('rename', t('Rename'), rename),
    tool('delete', t('Delete'), remove),
  );
}

/**
 * The memory usage and the length of a key. Each is null if the user may not ask for it.
 * @param {Uint8Array} key
 * @param {string} type
 */
async function measure(key, type) {
  const replies = await runDb([
    ['MEMORY', 'USAGE', key],
    [TYPES[type]?.count ?? 'EXISTS', key],
  ]);
  return replies.map(it => (typeof it === 'number' ? it : null));
}

/**
 * Whether a key's value is on the disk. Only DEBUG would say so, but such a value is longer than the key's memory.
 * Call this before any other read, because a read may bring the value into memory.
 * @param {Uint8Array} key
 * @param {string} type
 */
async function isCold(key, type) {
  // The most memory that a cold key takes beside its name, and the shortest value that moves to the disk.
  const ENTRY_MAX = 56;
  const VALUE_MIN = 96;
  if (!Number(S.info.maxdisk)) return false;

  const [bytes] = await runDb([['MEMORY', 'USAGE', key]]);
  if (typeof bytes !== 'number' || bytes > key.length + ENTRY_MAX) return false;
  const [reply] = await runDb([[type === 'string' ? 'STRLEN' : 'DUMP', key]]);
  const length = reply instanceof Uint8Array ? reply.length : reply;
  return typeof length === 'number' && length >= VALUE_MIN;
}

/**
 * The line of facts about a key, and its buttons. Reloads `view` when the key no longer has `type`.
 * @param {Uint8Array} key
 * @param {string} type
 * @param {boolean} wasCold
 * @param {OnKey} onChange
 * @param {Region} view
 */
function facts(key, type, wasCold, onChange, view) {
  /**
   * @param {string} name
   * @param {string} value
   */
  const fact = (name, value) => h('span', {}, `${name} `, h('b', {}, value));
  return region(async () => {
    const [typeNow, ttl] = await askDb(['TYPE', key], ['TTL', key]);
    if (typeNow !== type) view.reload();
    if (type === 'none') return notice(t('This key does not exist'));
    const [bytes, count] = await measure(key, type);
    const [flags] = await runDb([['BLESS', 'GET', key]]);
    const kind = kindOf(type);
    return [
      h(
        'div',
        { class: 'facts' },
        h('span', {}, kind === 'sketch' ? (otherNames()[type] ?? type) : typeNames()[kind]),
        bytes != null && fact(t('in memory'), size(bytes)),
        TYPES[type]?.count && count != null && fact(t('elements'), number(count)),
        fact(t('expires in'), ttl < 0 ? t('never') : duration(ttl)),
        wasCold && h('span', {}, h('b', {}, t('cold: was on the disk'))),
        Array.isArray(flags) && flags.length > 0 && h('span', {}, h('b', {}, t('blessed: never evicted'))),
      ),
      keyTools(key, type, ttl, bytes, view, onChange),
    ];
  }, REFRESH);
}

/**
 * The view of a key. `onChange` gets the key's name after a change of its name or TTL, or null after its deletion.
 * @param {Uint8Array} key
 * @param {OnKey} onChange
 */
export function viewer(key, onChange) {
  return region(async element => {
    const [type] = await askDb(['TYPE', key]);
    const wasCold = await isCold(key, type);
    const title = h('h2', {}, chip(type === 'none' ? 'line' : kindOf(type)), shown(key, 1000) || '""');
    // A region that is not on the page at the next refresh is forgotten, so this one is made last.
    const head = () => [title, facts(key, type, wasCold, onChange, element)];
    if (type === 'none') return head();
    const regions = () => /** @type {Region[]} */ ([...element.querySelectorAll('.region')]);
    const reload = () => Promise.all(regions().map(it => it.reload()));
    /** @type {Edit} */
    async function edit(...form) {
      const isDone = await editorOf(key, type, reload)(...form);
      // The focus is back in the value, which stops its refresh. A refused edit needs the new value.
      if (!isDone) reload();
      return isDone;
    }
    function value() {
      if (type === 'string') return stringValue(key, edit);
      if (type === 'ReJSON-RL') return jsonTree(key, edit);
      if (!TYPES[type]) return valueRegion(key, () => sketch(key, type, edit));
      return [type === 'TSDB-TYPE' && seriesChart(key), collection(key, TYPES[type], edit)];
    }
    const groups = type === 'stream' ? (plain(orNull((await runDb([['XINFO', 'GROUPS', key]]))[0])) ?? []) : [];
    return [head(), groups.length > 0 && [groupTable(groups), h('br')], h('div', { class: 'value' }, value())];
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
  const edit = editorOf(key, 'none');
  return isNamed && (await edit(shown(key), TYPES[type.input.value]?.form(key) ?? stringForm(key))) ? key : null;
}
