// Remembers the version of a value that is on the screen, so that Delete removes no other.
//
// The screen may be older than the server's value: it is read every few seconds, and not at all while the user
// works in it. A small value is known by its dump. Of a large one, the length and the shown parts are known.

import { bytesOf } from './api.js';
import { region } from './dom.js';
import { runDb } from './state.js';

// The seconds after which an open key is read again.
export const REFRESH = 3;
// The limit for a dump, and that for all parts. Both go into one request of at most 1 MB.
const BYTES_MAX = 256 << 10;

/** @type {WeakMap<Element, Check[]>} */
const versions = new WeakMap();

/**
 * The check of a whole value. There is none if the value is large, or the user may not dump it.
 * @param {Uint8Array} key
 * @returns {Promise<Check[]>}
 */
async function dumpOf(key) {
  const [bytes] = await runDb([['MEMORY', 'USAGE', key]]);
  const [dump] = typeof bytes === 'number' && bytes <= BYTES_MAX ? await runDb([['DUMP', key]]) : [];
  return dump instanceof Uint8Array && dump.length <= BYTES_MAX ? [[['DUMP', key], dump]] : [];
}

/**
 * A region that shows the value of a key. `load` adds a check to `parts` for each part that it shows.
 * @param {Uint8Array} key
 * @param {(parts: Check[]) => Promise<Content>} load
 */
export const valueRegion = (key, load) =>
  region(async element => {
    // The dump comes first, so that it is never newer than the screen.
    const whole = await dumpOf(key);
    /** @type {Check[]} */
    const parts = [];
    const content = await load(parts);

    let left = BYTES_MAX;
    const kept = parts.filter(([command, reply]) => {
      left -= [...command, reply ?? ''].reduce((/** @type {number} */ sum, word) => sum + bytesOf(word).length + 16, 0);
      return left >= 0;
    });
    versions.set(element, [...kept, ...whole]);
    return content;
  }, REFRESH);

/**
 * The checks that hold while the key is as `view` shows it now.
 * @param {Element} view
 */
export const seenIn = view => [...view.querySelectorAll('.region')].flatMap(it => versions.get(it) ?? []);
