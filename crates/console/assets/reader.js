// Reads big-endian numbers from bytes, for the decoders. Reading past the end or too deep throws.

const DEPTH_MAX = 200;
// The bytes of binary data that are shown.
const HEX_MAX = 64;

export class Reader {
  /** @param {Uint8Array} all */
  constructor(all) {
    this.all = all;
    this.at = 0;
    this.depth = 0;
  }

  isAtEnd() {
    return this.at === this.all.length;
  }

  /** @param {number} length */
  bytes(length) {
    if (this.at + length > this.all.length) throw new RangeError('the value ends too early');
    this.at += length;
    return this.all.subarray(this.at - length, this.at);
  }

  /** @param {number} width */
  unsigned(width) {
    return this.bytes(width).reduce((sum, byte) => (sum << 8n) + BigInt(byte), 0n);
  }

  /** @param {number} width */
  signed(width) {
    return BigInt.asIntN(8 * width, this.unsigned(width));
  }

  /** @param {number} width At most 4. */
  count(width) {
    return this.bytes(width).reduce((sum, byte) => sum * 256 + byte, 0);
  }

  /**
   * A floating-point number as text.
   * @param {number} width 4 or 8.
   */
  float(width) {
    const view = new DataView(this.bytes(width).slice().buffer);
    const value = width === 4 ? view.getFloat32(0) : view.getFloat64(0);
    if (Object.is(value, -0)) return '-0';
    // A 32-bit number gets the fewest digits that identify it.
    const shorter = width === 4 ? [6, 7, 8, 9].map(digits => Number(value.toPrecision(digits))) : [];
    return String(shorter.find(it => Math.fround(it) === value) ?? value);
  }

  /**
   * Reads `count` items of at least one byte each.
   * @template Item
   * @param {number} count
   * @param {() => Item} read
   */
  times(count, read) {
    if (this.at + count > this.all.length) throw new RangeError('the count exceeds the value');
    return Array.from({ length: count }, read);
  }

  /**
   * Reads an item one level deeper.
   * @template Item
   * @param {() => Item} read
   */
  nested(read) {
    if (++this.depth > DEPTH_MAX) throw new RangeError('the value is nested too deeply');
    const item = read();
    this.depth--;
    return item;
  }
}

/** @param {Uint8Array} bytes */
export const hex = bytes =>
  `0x${Array.from(bytes.subarray(0, HEX_MAX), it => it.toString(16).padStart(2, '0')).join('')}${bytes.length > HEX_MAX ? '…' : ''}`;

/**
 * A text in quotes. Characters that could reorder or hide the text around them are escaped.
 * @param {string} words
 */
export const quoted = words =>
  JSON.stringify(words).replace(/[\p{Cc}\p{Cf}]/gu, it => `\\u{${it.codePointAt(0)?.toString(16)}}`);

/** @param {number} ms Since 1970. */
export const dateOf = ms => new Date(ms).toJSON() ?? `${ms} ms`;
