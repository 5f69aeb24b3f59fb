// Reads what Java's ObjectOutputStream writes. No class is needed, because the stream describes its fields.
//
// Source: Java Object Serialization Specification, chapter 6, and the "Serialized Form" of the JDK's classes.

import { present } from './api.js';
import { Reader, dateOf, hex, quoted } from './reader.js';

const TAGS = {
  null: 0x70,
  reference: 0x71,
  classDescription: 0x72,
  object: 0x73,
  string: 0x74,
  array: 0x75,
  class: 0x76,
  block: 0x77,
  end: 0x78,
  longBlock: 0x7a,
  longString: 0x7c,
  proxy: 0x7d,
  enum: 0x7e,
};
const FIRST_HANDLE = 0x7e0000;
// The flags of a class: it has writeObject, and it is Externalizable.
const WRITES_MORE = 1;
const EXTERNAL = 4;
const ANCESTORS_MAX = 30;
// Names are cut, because a reference of five bytes can repeat one.
const NAME_MAX = 200;

const BOXES = /^java\.lang\.(Boolean|Byte|Character|Double|Float|Integer|Long|Short)$/;
const MAPS = /^java\.util\.(HashMap|Hashtable|TreeMap|concurrent\.ConcurrentHashMap)$/;
const LISTS = /^java\.util\.(ArrayList|ArrayDeque|HashSet|LinkedList|TreeSet)$/;

/**
 * A text in modified UTF-8, which encodes each half of a surrogate pair by itself.
 * @param {Uint8Array} bytes
 */
function utf(bytes) {
  let words = '';
  for (let at = 0; at < bytes.length;) {
    const first = bytes[at++];
    let code = first < 0x80 ? first : first & (first < 0xe0 ? 0x1f : 0x0f);
    if (first >= 0x80) code = (code << 6) | (bytes[at++] & 0x3f);
    if (first >= 0xe0) code = (code << 6) | (bytes[at++] & 0x3f);
    words += String.fromCharCode(code);
  }
  return words;
}

/**
 * An Instant, a LocalDate or a LocalDateTime as text. Returns null for the other classes of java.time.
 * @param {Uint8Array} block
 */
function timeOf(block) {
  const reader = new Reader(block);
  const kind = reader.count(1);
  if (kind === 2) return dateOf(Number(reader.signed(8)) * 1000 + Math.floor(reader.count(4) / 1e6));
  if (kind !== 3 && kind !== 5) return null;
  /** @param {number} value */
  const two = value => String(value).padStart(2, '0');
  const date = [reader.signed(4), two(reader.count(1)), two(reader.count(1))].join('-');
  if (kind === 3) return date;
  // The last of hour, minute and second that is written has its bits inverted, unless nanoseconds follow.
  const time = [0, 0, 0];
  for (let at = 0; at < time.length && !reader.isAtEnd(); at++) {
    const value = Number(reader.signed(1));
    time[at] = value < 0 ? ~value : value;
  }
  const nanos = reader.isAtEnd() ? '' : `.${String(reader.count(4)).padStart(9, '0')}`;
  return `${date}T${time.map(two).join(':')}${nanos}`;
}

/** @param {JavaItem} item */
const isClass = item => item instanceof Object && 'fields' in item;

/** @param {JavaItem} item */
function asClass(item) {
  if (!isClass(item)) throw new RangeError('not a class');
  return item;
}

/** @param {JavaItem} item */
function asBlock(item) {
  if (!(item instanceof Uint8Array)) throw new RangeError('not a block');
  return item;
}

/**
 * The text of an object that stands for one value, such as a Long or a date. Null for all others.
 * @param {string} name
 * @param {Map<string, Shape>} fields
 * @param {JavaItem[]} more
 * @returns {?Shape}
 */
function simpleValue(name, fields, more) {
  if (BOXES.test(name)) return fields.get('value') ?? null;
  if (name === 'java.util.Date') return dateOf(Number(new Reader(asBlock(more[0])).signed(8)));
  if (name === 'java.time.Ser') return timeOf(asBlock(more[0]));

  const magnitude = String(fields.get('magnitude'));
  if (name === 'java.math.BigInteger' && /^0x[0-9a-f]*$/.test(magnitude)) {
    return String(BigInt(String(fields.get('signum'))) * BigInt(`0x0${magnitude.slice(2)}`));
  }

  const unscaled = fields.get('intVal');
  if (name === 'java.math.BigDecimal' && typeof unscaled === 'string') {
    const [, sign, digits] = present(unscaled.match(/^(-?)(\d{1,200})$/));
    const scale = Number(fields.get('scale'));
    if (scale <= 0 || scale > 100) return `${sign}${digits}${scale ? `E${-scale}` : ''}`;
    const padded = digits.padStart(scale + 1, '0');
    return `${sign}${padded.slice(0, -scale)}.${padded.slice(-scale)}`;
  }
  return null;
}

/**
 * The contents of a stream. Throws if the stream is not valid.
 * @param {Reader} reader
 * @returns {Shape}
 */
export function readJava(reader) {
  /** @type {JavaItem[]} Shapes and class descriptions, by their handles. */
  const handles = [];
  const name = () => quoted(utf(reader.bytes(reader.count(2)).subarray(0, NAME_MAX))).slice(1, -1);
  /** @param {number} tag */
  const isAt = tag => reader.all[reader.at] === tag;

  /**
   * @template {JavaItem} T
   * @param {T} item
   */
  function remember(item) {
    handles.push(item);
    return item;
  }

  /** @param {JavaItem} item */
  function shapeOf(item) {
    if (item instanceof Uint8Array) return hex(item);
    if (isClass(item)) return `class ${item.name}`;
    return item ?? 'null';
  }

  /** @param {string} type The code of a field's type. */
  function value(type) {
    const width = { B: 1, S: 2, I: 4, J: 8 }[type];
    if (width) return String(reader.signed(width));
    if (type === 'F' || type === 'D') return reader.float(type === 'F' ? 4 : 8);
    if (type === 'Z') return String(reader.count(1) !== 0);
    if (type === 'C') return quoted(String.fromCharCode(reader.count(2)));
    return shapeOf(content());
  }

  // The blocks and objects that a class has written by itself.
  function annotations() {
    const items = [];
    while (!isAt(TAGS.end)) items.push(content());
    reader.bytes(1);
    return items;
  }

  /** @param {boolean} isProxy */
  function description(isProxy) {
    /** @type {JavaClass} */
    const it = remember({ name: 'Proxy', flags: 0, fields: [], parent: null });
    if (isProxy) {
      reader.times(reader.count(4), name);
    } else {
      it.name = name();
      reader.bytes(8); // The serialVersionUID.
      it.flags = reader.count(1);
      it.fields = reader.times(reader.count(2), () => {
        const field = [String.fromCharCode(reader.count(1)), name()];
        if ('L['.includes(field[0])) content();
        return field;
      });
    }
    annotations();
    it.parent = content();
    return it;
  }

  /** @returns {Shape} */
  function object() {
    const classes = [];
    for (let it = content(); it; it = asClass(it).parent) {
      if (classes.unshift(asClass(it)) > ANCESTORS_MAX) throw new RangeError('too many ancestors');
    }
    const own = present(classes.at(-1));
    const handle = handles.length;
    /** @type {Container} */
    const shape = remember({ title: own.name, brackets: '{}', items: [] });
    for (const it of own.flags & EXTERNAL ? [own] : classes) {
      const fields = new Map(it.fields.map(([type, field]) => [field, value(type)]));
      const more = it.flags & (WRITES_MORE | EXTERNAL) ? annotations() : [];
      const simple = it === own && simpleValue(it.name, fields, more);
      if (simple) return (handles[handle] = simple);
      // The blocks of a collection hold its capacity and its length.
      const objects = more.filter(item => !(item instanceof Uint8Array)).map(shapeOf);
      if (MAPS.test(it.name)) {
        // A ConcurrentHashMap ends with a pair of nulls.
        if (it.name.includes('Concurrent')) objects.length -= 2;
        for (let at = 0; at + 1 < objects.length; at += 2) shape.items.push(objects.slice(at, at + 2));
      } else if (LISTS.test(it.name)) {
        shape.brackets = '[]';
        // A TreeSet begins with its comparator.
        for (const item of objects.slice(it.name.endsWith('TreeSet') ? 1 : 0)) shape.items.push([item]);
      } else {
        for (const item of [...fields, ...more.map(item => [shapeOf(item)])]) shape.items.push(item);
      }
    }
    return shape;
  }

  function array() {
    const type = asClass(content()).name[1];
    const count = reader.count(4);
    if (type === 'B') return remember(hex(reader.bytes(count)));
    /** @type {Container} */
    const shape = remember({ brackets: '[]', items: [] });
    shape.items = reader.times(count, () => [value(type)]);
    return shape;
  }

  function constant() {
    const type = asClass(content()).name;
    const handle = handles.push(null) - 1;
    const label = content();
    if (typeof label !== 'string') throw new RangeError('not a string');
    return (handles[handle] = `${type}.${label.slice(1, -1).slice(0, NAME_MAX)}`);
  }

  function reference() {
    const item = handles[reader.count(4) - FIRST_HANDLE];
    if (!item) throw new RangeError('unknown handle');
    return item;
  }

  /** @type {Record<number, () => JavaItem>} */
  const READERS = {
    [TAGS.null]: () => null,
    [TAGS.reference]: reference,
    [TAGS.classDescription]: () => description(false),
    [TAGS.proxy]: () => description(true),
    [TAGS.object]: object,
    [TAGS.array]: array,
    [TAGS.enum]: constant,
    [TAGS.class]: () => remember(shapeOf(content())),
    [TAGS.string]: () => remember(quoted(utf(reader.bytes(reader.count(2))))),
    [TAGS.longString]: () => remember(quoted(utf(reader.bytes(Number(reader.unsigned(8)))))),
    [TAGS.block]: () => reader.bytes(reader.count(1)),
    [TAGS.longBlock]: () => reader.bytes(reader.count(4)),
  };

  /** @returns {JavaItem} */
  function content() {
    const read = READERS[reader.count(1)];
    if (!read) throw new RangeError('unknown tag');
    return reader.nested(read);
  }

  if (reader.count(4) !== 0xaced0005) throw new RangeError('unknown version');
  const items = [];
  while (!reader.isAtEnd()) items.push([shapeOf(content())]);
  return items.length === 1 ? items[0][0] : { brackets: '[]', items };
}
