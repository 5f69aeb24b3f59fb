// Shows values that are gzip, MessagePack or serialized by Java, as text.
//
// The decoders only read bytes. A class name is a text like any other, and nothing is instantiated.
// A value comes from a client, so it may be hostile. Reader and printer therefore have limits.

import { readable, shown } from './api.js';
import { readJava } from './java.js';
import { Reader, dateOf, hex, quoted } from './reader.js';

// The bytes that are decoded for one value, or for one page of a collection.
export const DECODED_MAX = 1 << 20;
// The length of the text, in characters.
const TEXT_MAX = 65536;
const INDENT_MAX = 40;

/**
 * The first `most` bytes inside a gzip stream. Throws if the stream is damaged.
 * @param {Uint8Array} bytes
 * @param {number} most
 */
async function gunzip(bytes, most) {
  const stream = new Blob([bytes.slice()]).stream().pipeThrough(new DecompressionStream('gzip'));
  const reader = stream.getReader();
  /** @type {Uint8Array<ArrayBuffer>[]} */
  const chunks = [];
  for (let length = 0; length <= most; length += chunks[chunks.length - 1].length) {
    const chunk = await reader.read();
    if (chunk.done) break;
    chunks.push(chunk.value);
  }
  await reader.cancel();
  return new Uint8Array(await new Blob(chunks).slice(0, most).arrayBuffer());
}

/**
 * An extension of MessagePack. Type -1 is a timestamp.
 * @param {Reader} reader
 * @param {number} length
 */
function extension(reader, length) {
  const type = Number(reader.signed(1));
  const body = reader.bytes(length);
  if (type !== -1 || ![4, 8, 12].includes(length)) return `ext(${type}, ${hex(body)})`;
  const time = new Reader(body);
  if (length === 4) return dateOf(time.count(4) * 1000);
  if (length === 12) return dateOf(Math.floor(time.count(4) / 1e6) + Number(time.signed(8)) * 1000);
  // 30 bits of nanoseconds, and 34 bits of seconds.
  const both = time.unsigned(8);
  return dateOf(Number((both >> 34n) / 1000000n) + Number(BigInt.asUintN(34, both)) * 1000);
}

/**
 * One value of MessagePack. Source: spec.md of msgpack/msgpack.
 * @param {Reader} reader
 * @returns {Shape}
 */
function readPacked(reader) {
  const next = () => reader.nested(() => readPacked(reader));
  /** @param {number} count */
  const array = count => ({ brackets: '[]', items: reader.times(count, () => [next()]) });
  /** @param {number} count */
  const map = count => ({ brackets: '{}', items: reader.times(count, () => [next(), next()]) });
  /** @param {number} length */
  const string = length => quoted(new TextDecoder('utf-8', { fatal: true }).decode(reader.bytes(length)));
  const tag = reader.count(1);
  // The families with several widths have them in rising order.
  /** @param {number} first */
  const width = first => 2 ** (tag - first);
  if (tag < 0x80) return String(tag);
  if (tag < 0x90) return map(tag - 0x80);
  if (tag < 0xa0) return array(tag - 0x90);
  if (tag < 0xc0) return string(tag - 0xa0);
  if (tag === 0xc1) throw new RangeError('unused tag');
  if (tag < 0xc4) return ['null', '', 'false', 'true'][tag - 0xc0];
  if (tag < 0xc7) return hex(reader.bytes(reader.count(width(0xc4))));
  if (tag < 0xca) return extension(reader, reader.count(width(0xc7)));
  if (tag < 0xcc) return reader.float(4 * width(0xca));
  if (tag < 0xd0) return String(reader.unsigned(width(0xcc)));
  if (tag < 0xd4) return String(reader.signed(width(0xd0)));
  if (tag < 0xd9) return extension(reader, width(0xd4));
  if (tag < 0xdc) return string(reader.count(width(0xd9)));
  if (tag < 0xde) return array(reader.count(2 * width(0xdc)));
  if (tag < 0xe0) return map(reader.count(2 * width(0xde)));
  return String(tag - 256);
}

/**
 * A shape as indented text, cut at TEXT_MAX. Java's references can make a small value print without end.
 * @param {Shape} whole
 */
function print(whole) {
  let out = '';
  /** @type {Set<Shape>} */
  const outer = new Set();
  /** @param {Shape} shape */
  function put(shape) {
    if (typeof shape === 'string') {
      out += shape;
      return;
    }
    out += `${shape.title ? `${shape.title} ` : ''}${shape.brackets[0]}`;
    if (outer.has(shape) || outer.size === INDENT_MAX) {
      out += `…${shape.brackets[1]}`;
      return;
    }
    outer.add(shape);
    for (const item of shape.items) {
      if (out.length > TEXT_MAX) break;
      out += `\n${'  '.repeat(outer.size)}`;
      if (item.length === 2) {
        put(item[0]);
        out += ': ';
      }
      put(item[item.length - 1]);
    }
    outer.delete(shape);
    out += `${shape.items.length ? `\n${'  '.repeat(outer.size)}` : ''}${shape.brackets[1]}`;
  }
  put(whole);
  return out.length > TEXT_MAX ? `${out.slice(0, TEXT_MAX)}…` : out;
}

/**
 * Decodes Java or MessagePack. Returns null for anything else.
 * @param {Uint8Array} bytes
 * @param {Budget} budget
 * @returns {?Decoded}
 */
function deserialize(bytes, budget) {
  const isJava = bytes[0] === 0xac && bytes[1] === 0xed;
  // MessagePack has no signature. Only a map or an array that fills the value counts as one.
  const isContainer = (bytes[0] > 0x80 && bytes[0] < 0xa0) || (bytes[0] >= 0xdc && bytes[0] < 0xe0);
  if (!isJava && (!isContainer || readable(bytes, true) != null)) return null;
  const reader = new Reader(bytes);
  try {
    const shape = isJava ? readJava(reader) : readPacked(reader);
    return reader.isAtEnd() ? { format: isJava ? 'Java' : 'MessagePack', text: print(shape), bytes } : null;
  } catch {
    return null; // The bytes only began like this format.
  } finally {
    budget.bytes -= reader.at;
  }
}

/**
 * Decodes a value. Resolves to null if it has none of the three formats, or exceeds the budget.
 * @param {Reply} value
 * @param {Budget} budget
 * @returns {Promise<?Decoded>}
 */
export async function decode(value, budget = { bytes: DECODED_MAX }) {
  if (!(value instanceof Uint8Array) || value.length > budget.bytes) return null;
  if (value[0] !== 0x1f || value[1] !== 0x8b) return deserialize(value, budget);
  const unpacked = await gunzip(value, budget.bytes).catch(() => null);
  if (!unpacked) return null;
  const inner = deserialize(unpacked, budget);
  if (inner) return { ...inner, format: `gzip + ${inner.format}`, bytes: value };
  budget.bytes -= unpacked.length;
  return { format: 'gzip', text: shown(unpacked, TEXT_MAX, true), bytes: value };
}
