// The one path by which the editors write. It refuses if another client has changed what the user saw.
//
// A script compares and writes in one step, so no write can come between. After a refusal, the user may
// save anyway. That replaces only the version that the refusal has shown.

import { Failure, bytesOf, escaped, shown, text } from './api.js';
import { button, h, table } from './dom.js';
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
// The types whose editors can create a key again that has been deleted.
const RENEWABLE = ['string', 'hash', 'set', 'zset'];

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
 * Runs the writes if all checks hold. Otherwise resolves to the index of the first that fails, and its reply.
 * @param {Uint8Array} key
 * @param {Check[]} checks
 * @param {Command[]} writes
 */
async function attempt(key, checks, writes) {
  const words = checks.flatMap(([command, expected]) => [marked(expected), ...counted(command)]);
  const [refusal] = await askDb(['EVAL', SCRIPT, 1, key, checks.length, ...words, ...writes.flatMap(counted)]);
  return /** @type {?[number, ?Word]} */ (refusal);
}

/**
 * The difference that a check has found. A dump means nothing to the user.
 * @param {Check} check
 * @param {?Word} now
 */
function finding([[name], expected], now) {
  // JSON.GET replies with a list of its matches.
  /** @param {Check[1]} it */
  const bare = it => (name === 'JSON.GET' && it != null ? String(text(it)).slice(1, -1) || null : it);
  return name !== 'DUMP' && difference(bare(expected), bare(now));
}

/**
 * A button that calls `accept`, and confirms its dialog again.
 * @param {string} action
 * @param {() => unknown} accept
 */
function anyway(action, accept) {
  const element = button(t('{0} anyway', action), () => {
    element.disabled = true;
    accept();
    element.form?.requestSubmit();
  });
  return h('div', { class: 'more' }, element);
}

/**
 * The function by which one dialog stores its change. It runs the writes if the key still has this type, and all
 * checks hold. Otherwise it throws a Failure whose `detail` shows the difference, and offers to go on.
 * @param {Uint8Array} key
 * @param {string} type As TYPE gives it; `none` for a new key.
 * @param {string} action The label of the dialog's button.
 * @returns {(change: Change) => Promise<void>}
 */
export function storeFor(key, type, action) {
  /** @type {Map<string, ?Word>} The newer replies that the user has agreed to replace, by their commands. */
  const accepted = new Map();
  /** @type {?string} If set, the key must have this type, and its value does not matter. */
  let onlyType = null;
  /** @param {Command} command */
  const idOf = command => JSON.stringify(command.map(word => escaped(bytesOf(word))));
  /** @type {(check: Check) => Check} */
  const updated = ([command, seen]) => [command, accepted.has(idOf(command)) ? accepted.get(idOf(command)) : seen];

  return async ({ checks = [], writes, isOfKey = false }) => {
    /** @type {Check[]} */
    const all = [[['TYPE', key], onlyType ?? type], ...(onlyType ? [] : checks.map(updated))];
    const refusal = await attempt(key, all, writes);
    if (refusal == null) return;

    const [at, now] = refusal;
    /** @type {(why: string, detail: Content) => Failure} */
    const failure = (why, detail) => Object.assign(new Failure(`${why} ${t('Nothing was saved.')}`), { detail });
    if (at === 0) {
      const canRenew = !isOfKey && text(now) === 'none' && RENEWABLE.includes(type);
      const why = type === 'none' ? t('A key with this name exists.') : t('The key was deleted or replaced meanwhile.');
      throw failure(why, canRenew && anyway(action, () => (onlyType = 'none')));
    }
    // A busy key would otherwise never be deleted.
    const accept = () => (isOfKey ? (onlyType = type) : accepted.set(idOf(all[at][0]), now));
    throw failure(t('The server has another value than the one you saw.'), [
      finding(all[at], now),
      anyway(action, accept),
    ]);
  };
}
