// The one path by which the editors write. It refuses if another client has changed what the user saw.
//
// A script compares and writes in one step, so no write can come between.

import { Failure, bytesOf, shown, text } from './api.js';
import { h, table } from './dom.js';
import { askDb, t } from './state.js';

// The arguments are the number of checks, the checks, and the writes. A command is its name, the number
// of its arguments after the key, and those. A check is the expected reply and a command. That reply is
// empty for nil, or a number after `#`, or bytes after `=`. Of an array, the last element counts.
// The script returns the first check that fails. It writes nothing unless the user may run all writes.
const SCRIPT = `
local at = 0
local function word()
  at = at + 1
  return ARGV[at]
end
local function command()
  local name, count = word(), tonumber(word())
  at = at + count
  return {name, KEYS[1], unpack(ARGV, at - count + 1, at)}
end
for check = 0, tonumber(word()) - 1 do
  local expected = word()
  local found = redis.call(unpack(command()))
  while type(found) == 'table' do found = found.ok or found[#found] end
  local isNumber = string.sub(expected, 1, 1) == '#'
  local isSame = isNumber and tonumber(found or '') == tonumber(string.sub(expected, 2))
  if not isSame and expected ~= (found and '=' .. found or '') then return {check, found or false} end
end
local writes = {}
while at < #ARGV do
  local write = command()
  if not redis.acl_check_cmd(unpack(write)) then
    return redis.error_reply("NOPERM This user may not run the '" .. string.lower(write[1]) .. "' command on this key")
  end
  writes[#writes + 1] = write
end
for _, write in ipairs(writes) do redis.call(unpack(write)) end`;

// The bytes that are shown around a difference, and at most of the difference itself.
const CONTEXT = 40;
const DIFFERENCE_MAX = 2000;

/** @param {Command} command A command whose first argument is the key. */
const counted = ([name, , ...rest]) => [name, rest.length, ...rest];

/** @param {Check[1]} expected */
function marked(expected) {
  if (expected == null) return '';
  if (typeof expected === 'number') return `#${expected}`.replace('Infinity', 'inf');
  const bytes = bytesOf(expected);
  const all = new Uint8Array(bytes.length + 1).fill('='.charCodeAt(0));
  all.set(bytes, 1);
  return all;
}

/**
 * Two versions of a value, with the part that differs marked.
 * @param {Check[1]} before
 * @param {Check[1]} now
 */
function difference(before, now) {
  const [a, b] = [before, now].map(it => bytesOf(it ?? ''));
  /** @param {number} byte */
  const isInCharacter = byte => byte >> 6 === 2;
  let start = 0;
  while (start < Math.min(a.length, b.length) && a[start] === b[start]) start++;
  while (start > 0 && isInCharacter(a[start])) start--;
  let tail = 0;
  while (start + tail < Math.min(a.length, b.length) && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  while (tail > 0 && isInCharacter(a[a.length - tail])) tail--;
  let from = Math.max(0, start - CONTEXT);
  while (from > 0 && isInCharacter(a[from])) from--;
  /** @param {Uint8Array} bytes */
  const version = bytes =>
    h(
      'span',
      { class: 'm' },
      from > 0 && '…',
      shown(bytes.subarray(from, start)),
      h('mark', {}, shown(bytes.subarray(start, bytes.length - tail), DIFFERENCE_MAX)),
      shown(bytes.subarray(bytes.length - tail), CONTEXT),
    );
  return table(
    ['', ['', 'wrap']],
    [
      [t('You saw'), before == null ? t('nothing') : version(a)],
      [t('It is now'), now == null ? t('nothing') : version(b)],
    ],
  );
}

/**
 * Runs the writes of a change if the key still has this type, and all its checks hold. Otherwise
 * throws a Failure whose `detail` shows the difference.
 * @param {Uint8Array} key
 * @param {string} type As TYPE gives it; `none` for a new key.
 * @param {Change} change
 */
export async function store(key, type, { checks = [], writes }) {
  /** @type {Check[]} */
  const all = [[['TYPE', key], type], ...checks];
  const words = all.flatMap(([command, expected]) => [marked(expected), ...counted(command)]);
  const [refusal] = await askDb(['EVAL', SCRIPT, 1, key, all.length, ...words, ...writes.flatMap(counted)]);
  if (refusal == null) return;
  const [at, now] = /** @type {[number, ?Word]} */ (refusal);
  if (at === 0) {
    const why = type === 'none' ? t('A key with this name exists.') : t('The key was deleted or replaced meanwhile.');
    throw new Failure(`${why} ${t('Nothing was saved.')}`);
  }
  const failure = new Failure(`${t('The server has another value than the one you saw.')} ${t('Nothing was saved.')}`);
  const [[name], expected] = all[at];
  // JSON.GET replies with a list of its matches.
  /** @param {Check[1]} it */
  const bare = it => (name === 'JSON.GET' && it != null ? String(text(it)).slice(1, -1) || null : it);
  throw Object.assign(failure, { detail: difference(bare(expected), bare(now)) });
}
