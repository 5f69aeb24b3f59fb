// The way to the server. Commands and replies are RESP3, so names and values stay bytes.
//
// A reply is a Uint8Array (bulk string), a string (status), a number, a BigInt, null, an array, a
// Pairs (map) or a Failure (error).

const encoder = new TextEncoder();
const lenient = new TextDecoder('utf-8', { ignoreBOM: true });

/**
 * Asserts that a value is neither null nor undefined.
 * @template T
 * @param {T} value
 */
export function present(value) {
  if (value == null) throw new TypeError('a value is missing');
  return value;
}

/**
 * @param {Word} word
 * @returns {Uint8Array}
 */
export const bytesOf = word => (word instanceof Uint8Array ? word : encoder.encode(String(word)));

/**
 * @template T
 * @param {T} value
 */
export const text = value => /** @type {AsText<T>} */ (value instanceof Uint8Array ? lenient.decode(value) : value);

// An error reply, or a refusal by the HTTP server. `command` is the command that failed.
export class Failure extends Error {
  /** @param {string} message */
  constructor(message, status = 0) {
    super(message);
    this.status = status;
    /** @type {Command} */
    this.command = [];
    /** @type {Content} A dialog shows this below the message. */
    this.detail = null;
  }
}

/**
 * A reply, or null for an error.
 * @template T
 * @param {T | Failure} reply
 */
export const orNull = reply => (reply instanceof Failure ? null : reply);

/**
 * A map, as a list of [key, value].
 * @extends {Array<[Reply, Reply]>}
 */
export class Pairs extends Array {}

/**
 * A reply with texts for bytes and objects for maps.
 * @template T
 * @param {T} value
 * @returns {Plain<T>}
 */
export function plain(value) {
  if (value instanceof Pairs)
    return Object.fromEntries(Array.from(value, ([key, it]) => [text(key), plain(/** @type {unknown} */ (it))]));
  return /** @type {Plain<T>} */ (Array.isArray(value) ? value.map(plain) : text(value));
}

/**
 * A map as an object. Unlike with `plain`, its values stay as they are.
 * @template T
 * @param {MapReply<T>} pairs
 * @returns {T}
 */
export const fieldsOf = pairs => Object.fromEntries(Array.from(pairs, ([name, value]) => [text(name), value]));

/** @param {Command[]} commands */
function encode(commands) {
  /** @param {Uint8Array} bytes */
  const word = bytes => [`$${bytes.length}\r\n`, /** @type {BlobPart} */ (bytes), '\r\n'];
  return new Blob(commands.flatMap(words => [`*${words.length}\r\n`, ...words.map(bytesOf).flatMap(word)]));
}

const INCOMPLETE = Symbol('incomplete');

/**
 * Parses the complete replies at the start of `bytes`. Returns them, and the bytes after them.
 * @param {Uint8Array} bytes
 * @returns {[Reply[], Uint8Array]}
 */
function parse(bytes) {
  let at = 0;
  /** @returns {Reply} */
  function next() {
    const end = bytes.indexOf(10, at);
    if (end < 0) throw INCOMPLETE;
    const kind = String.fromCharCode(bytes[at]);
    const line = text(bytes.subarray(at + 1, end - 1));
    const count = Number(line);
    at = end + 1;
    if (kind === '_' || (count < 0 && '$*'.includes(kind))) return null;
    if ('$=!'.includes(kind)) {
      if (at + count + 2 > bytes.length) throw INCOMPLETE;
      const body = bytes.subarray(at, at + count);
      at += count + 2;
      // A verbatim string begins with its format, such as `txt:`.
      if (kind === '=') return text(body.subarray(4));
      return kind === '!' ? new Failure(text(body)) : body;
    }
    if ('*~>%|'.includes(kind)) {
      /** @type {Reply[]} */
      const items = '%|'.includes(kind) ? new Pairs() : [];
      while (items.length < count) items.push('%|'.includes(kind) ? [next(), next()] : next());
      return kind === '|' ? next() : items;
    }
    if (kind === ':' || kind === '(') return Number.isSafeInteger(count) ? count : BigInt(line);
    if (kind === ',') return Number(line.replace('inf', 'Infinity'));
    if (kind === '#') return Number(line === 't');
    return kind === '-' ? new Failure(line) : line;
  }
  const replies = [];
  for (let start = 0; ; start = at) {
    try {
      replies.push(next());
    } catch (error) {
      if (error === INCOMPLETE) return [replies, bytes.subarray(start)];
      throw error;
    }
  }
}

// The page sets these. `locked` asks the user to allow changes, and resolves to the answer.
export const hooks = { loggedOut() {}, dbChanged() {}, locked: async () => false };

// The page's half of the session's token. Other ports of this host get the cookie, but not this.
const TOKEN = 'ochre-token';
/** @type {?string} */
let unstoredToken = null;

function token() {
  try {
    return unstoredToken ?? localStorage.getItem(TOKEN) ?? 'none';
  } catch {
    return 'none'; // The browser forbids storage.
  }
}

/**
 * @param {string} user
 * @param {string} password
 */
export async function logIn(user, password) {
  const half = (await (await post('login', [[user, password]])).text()).trim();
  try {
    localStorage.setItem(TOKEN, half);
  } catch {
    unstoredToken = half; // The session then lasts until the page is closed.
  }
}

/**
 * Sends one request. A lost connection throws a TypeError, any other refusal a Failure.
 * @param {string} action
 * @param {Command[]} commands
 * @param {AbortSignal} [signal]
 * @returns {Promise<Response>}
 */
export async function post(action, commands = [], signal = undefined) {
  const options = { method: 'POST', headers: { 'Ochre-Console': token() }, body: encode(commands), signal };
  const response = await fetch(`api/${action}`, options);
  if (response.ok) return response;
  const why = (await response.text()).trim();
  if (response.status === 423 && (await hooks.locked())) return post(action, commands, signal);
  if (response.status === 401) hooks.loggedOut();
  throw new Failure(why, response.status);
}

/** @param {Response} response */
export const repliesOf = async response => parse(new Uint8Array(await response.arrayBuffer()))[0];

// Commands that the user may not run. Asking again every second would flood the ACL log.
/** @type {Map<string, Failure>} */
export const denied = new Map();

/**
 * Runs commands on one connection. Each reply may be a Failure.
 * @template {Command[]} const C
 * @param {C} commands
 */
export async function run(commands) {
  const replies = await repliesOf(await post('commands', commands));
  const all = commands.map((command, at) => {
    const reply = at < replies.length ? replies[at] : new Failure('CUT');
    return reply instanceof Failure ? Object.assign(reply, { command }) : reply;
  });
  return /** @type {Replies<C, Failure>} */ (all);
}

/**
 * Like `run`, but throws the first Failure.
 * @template {Command[]} const C
 * @param {C} commands
 */
export async function ask(...commands) {
  /** @param {Command} command */
  const nameOf = command => command.slice(0, 2).map(text).join(' ');
  const known = commands.map(command => denied.get(nameOf(command))).find(Boolean);
  if (known) throw known;
  const replies = await run(/** @type {Command[]} */ (commands));
  const failure = replies.flatMap(it => (Array.isArray(it) ? it : [it])).find(it => it instanceof Failure);
  if (!failure) return /** @type {Replies<C>} */ (replies);
  if (/^NOPERM.* command$/.test(failure.message)) denied.set(nameOf(failure.command), failure);
  throw failure;
}

/**
 * Runs a command that keeps replying, such as PSUBSCRIBE, until the server or `signal` ends it.
 * @param {Command} command
 * @param {AbortSignal} signal
 * @param {(reply: Reply) => void} onReply
 */
export async function listen(command, signal, onReply) {
  const reader = present((await post('listen', [command], signal)).body).getReader();
  /** @type {Uint8Array} */
  let rest = new Uint8Array();
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const all = new Uint8Array(rest.length + chunk.value.length);
    all.set(rest);
    all.set(chunk.value, rest.length);
    const [replies, after] = parse(all);
    rest = after;
    for (const reply of replies) {
      if (reply instanceof Failure) throw Object.assign(reply, { command });
      onReply(reply);
    }
  }
}

/**
 * Parses `a=1,b=2`, as in INFO, or with blanks, as in CLIENT LIST.
 * @param {string} line
 * @param {string} separator
 * @returns {Fields}
 */
export const partsOf = (line, separator = ',') =>
  Object.fromEntries(line.split(separator).map(part => part.split(/=(.*)/s, 2)));

/**
 * Parses the text of INFO into an object.
 * @param {string} reply
 * @returns {Fields}
 */
export const infoOf = reply =>
  Object.fromEntries(
    text(reply)
      .split('\r\n')
      .filter(line => /^\w/.test(line))
      .map(line => line.split(/:(.*)/s, 2)),
  );

/**
 * Splits a command line as ochre-cli does: quotes, and \n or \xff within double quotes.
 * @param {string} line
 */
export function split(line) {
  const words = line.match(/"(?:\\.|[^"\\])*"|'[^']*'|\S+/gs) ?? [];
  /**
   * @param {string} word
   * @param {string} quote
   */
  const isQuoted = (word, quote) => word.length > 1 && word[0] === quote && word.at(-1) === quote;
  return words.map(word => {
    if (isQuoted(word, '"')) return unescaped(word.slice(1, -1));
    return bytesOf(isQuoted(word, "'") ? word.slice(1, -1) : word);
  });
}

/**
 * The bytes of a text with \xff, \n, \r, \t and \\.
 * @param {string} escaped
 */
export function unescaped(escaped) {
  const parts = escaped.split(/(\\x[0-9a-f]{2}|\\.)/isu).flatMap((part, at) => {
    if (at % 2 === 0) return [...bytesOf(part)];
    return part.length === 4
      ? [parseInt(part.slice(2), 16)]
      : [...bytesOf({ n: '\n', r: '\r', t: '\t' }[part[1]] ?? part.slice(1))];
  });
  return Uint8Array.from(parts);
}

/**
 * Bytes as text, if they are UTF-8 without control characters. Line ends and tabs may be allowed.
 * @param {Uint8Array} bytes
 * @param {boolean} hasLines
 * @returns {?string}
 */
export function readable(bytes, hasLines = false) {
  const decoded = text(bytes);
  return /[\p{Cc}\p{Cf}\ufffd]/u.test(hasLines ? decoded.replace(/\r?\n|\t/g, '') : decoded) ? null : decoded;
}

/**
 * Bytes as ASCII that `unescaped` turns back.
 * @param {Uint8Array} bytes
 */
export const escaped = bytes =>
  Array.from(bytes, byte => {
    if (byte === 92 || byte === 34) return `\\${String.fromCharCode(byte)}`;
    return byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, '0')}`;
  }).join('');

/**
 * Like `escaped`, but each character that is `readable` stays as it is.
 * @param {Uint8Array} bytes
 * @param {boolean} hasLines
 */
export function withEscapes(bytes, hasLines = false) {
  let all = '';
  for (let at = 0; at < bytes.length;) {
    const length = 1 + [0xc0, 0xe0, 0xf0].filter(first => bytes[at] >= first).length;
    const character = bytes[at] === 92 ? null : readable(bytes.subarray(at, at + length), hasLines);
    all += character ?? escaped(bytes.subarray(at, at + 1));
    at += character == null ? 1 : length;
  }
  return all;
}

/**
 * At most `most` bytes for display. A cut never splits a character.
 * @param {Word} value
 * @param {number} most
 * @param {boolean} hasLines
 * @returns {string}
 */
export function shown(value, most = 300, hasLines = false) {
  const bytes = bytesOf(value);
  let end = Math.min(bytes.length, most);
  while (end > most - 3 && end < bytes.length && bytes[end] >> 6 === 2) end--;
  const part = bytes.subarray(0, end);
  return (readable(part, hasLines) ?? withEscapes(part, hasLines)) + (end < bytes.length ? '…' : '');
}
