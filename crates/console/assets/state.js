// The state that all screens share, and the words of the chosen language.

import { ask, hooks, run } from './api.js';
import { zh } from './words.js';

/** @param {'lang' | 'theme'} name */
function stored(name) {
  try {
    return localStorage.getItem(`ochre-${name}`);
  } catch {
    return null; // The browser forbids storage.
  }
}

/**
 * @param {'lang' | 'theme'} name
 * @param {string} value
 */
export function store(name, value) {
  S[name] = value;
  try {
    localStorage.setItem(`ochre-${name}`, value);
  } catch {
    // The choice then lasts until the page is closed.
  }
}

/** @type {State} */
export const S = {
  lang: stored('lang') ?? (navigator.language.startsWith('zh') ? 'zh' : 'en'),
  theme: stored('theme') ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light'),
  session: null,
  screen: 'overview',
  query: new URLSearchParams(),
  db: 0,
  span: 900,
  cursor: null,
  selection: null,
  now: Date.now() / 1000,
  isLost: false,
  samples: [],
  events: [],
  findings: null,
  recorderFailure: null,
  refusal: null,
  info: {},
};

/**
 * Translates a text, and fills {0}, {1} and so on.
 * @param {string} english
 * @param {...(string | number)} values
 * @returns {string}
 */
export const t = (english, ...values) =>
  ((S.lang === 'zh' && zh[english]) || english).replace(/\{(\d)\}/g, (_, at) => String(values[at]));

/**
 * Translates the unit of a length of time that the server has written.
 * @param {string} value
 */
const inOwnUnit = value => value.replace(/^([\d.]+) (s|min|h|d)$/, (_, count, unit) => t(`{0} ${unit}`, count));

/**
 * Translates a sentence of the server: its English text, its template, and the values.
 * @param {Phrase} phrase
 */
export const say = ([, template, ...values]) => t(template, ...values.map(inOwnUnit));

// The commands that prepare a connection for the keys of the chosen database. `chooseDb` has made
// sure that SELECT succeeds, and a session ends when the user's rules change.
const prelude = () => [
  ...(S.db ? [['SELECT', S.db]] : []),
  ...(S.info.cluster_enabled === '1' && S.info.role === 'slave' ? [['READONLY']] : []),
];

/** @param {Command[]} commands */
const withPrelude = commands => [...prelude(), ...commands];

/**
 * The only way to another database. All that shows the old one is drawn again, because its buttons would
 * act on the new one.
 * @param {number} db
 */
export async function chooseDb(db) {
  if (db) await ask(['SELECT', db]);
  if (db === S.db) return;
  S.db = db;
  hooks.dbChanged();
}

/**
 * @template {Command[]} const C
 * @param {C} commands
 */
export const askDb = async (...commands) =>
  /** @type {Replies<C>} */ ((await ask(...withPrelude(commands))).slice(-commands.length));

/**
 * @template {Command[]} const C
 * @param {C} commands
 */
export const runDb = async commands =>
  /** @type {Replies<C, ErrorReply>} */ ((await run(withPrelude(commands))).slice(-commands.length));

/**
 * @param {string} screen
 * @param {Record<string, string>} query
 */
export function go(screen, query = {}) {
  const rest = new URLSearchParams(query).toString();
  location.hash = rest ? `${screen}?${rest}` : screen;
}
