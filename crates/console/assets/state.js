// The state that all screens share, and the words of the chosen language.

import { ask, run } from './api.js';
import { zh } from './words.js';

function stored(name) {
  try {
    return localStorage.getItem(`ochre-${name}`);
  } catch {
    return null; // The browser forbids storage.
  }
}

export function store(name, value) {
  S[name] = value;
  try {
    localStorage.setItem(`ochre-${name}`, value);
  } catch {
    // The choice then lasts until the page is closed.
  }
}

export const S = {
  lang: stored('lang') ?? (navigator.language.startsWith('zh') ? 'zh' : 'en'),
  theme: stored('theme') ?? (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light'),
  session: null, // { user, label, changesUntil }
  screen: 'overview',
  query: new URLSearchParams(),
  db: 0,
  span: 900, // The seconds that the timeline shows.
  cursor: null, // The Unix second under the cursor; null while live.
  selection: null, // [from, to]
  now: Date.now() / 1000, // The server's time at the last answer.
  isLost: false,
  samples: [],
  events: [],
  findings: null,
  recorderFailure: null,
  info: {},
};

// Translates a text, and fills {0}, {1} and so on.
export const t = (english, ...values) =>
  ((S.lang === 'zh' && zh[english]) || english).replace(/\{(\d)\}/g, (_, at) => values[at]);

// Translates a sentence of the server: its English text, its template, and the values.
export const say = ([, template, ...values]) => t(template, ...values);

// The commands that prepare a connection for the keys of the chosen database. `chooseDb` has made
// sure that SELECT succeeds, and a session ends when the user's rules change.
const prelude = () => [
  ...(S.db ? [['SELECT', S.db]] : []),
  ...(S.info.cluster_enabled === '1' && S.info.role === 'slave' ? [['READONLY']] : []),
];

export async function chooseDb(db) {
  if (db) await ask(['SELECT', db]);
  S.db = db;
}

export const askDb = async (...commands) => (await ask(...prelude(), ...commands)).slice(-commands.length);
export const runDb = async commands => (await run([...prelude(), ...commands])).slice(-commands.length);

export function go(screen, query = {}) {
  const rest = new URLSearchParams(query).toString();
  location.hash = rest ? `${screen}?${rest}` : screen;
}
