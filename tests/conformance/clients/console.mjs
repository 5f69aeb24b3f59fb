// Drives the console in Chromium. Arguments: the run, the server's port, the console's port, and a user.
//
// The run is `quick`, `all`, `browse`, `harm`, `cold`, `sentinel`, `group` or `cluster`. Every visit fails on an axe-core
// violation, an error of the page, a foreign request or sideways scrolling.
// OCHRE_CONSOLE_PICTURES names a directory for a screenshot of each visit.

import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { gunzipSync, gzipSync } from 'node:zlib';
import Redis from 'ioredis';
import { chromium } from 'playwright-core';

const [kind, port, consolePort, admin] = process.argv.slice(2);
const { OCHRE_CONSOLE_PICTURES: pictures, OCHRE_CONSOLE_ASSETS: assets } = process.env;
const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const origin = `http://127.0.0.1:${consolePort}`;
const SCREENS = ['overview', 'keys', 'latency', 'nodes', 'recovery', 'streams', 'indexes', 'settings', 'access'];
const VARIANTS = [
  { lang: 'zh', theme: 'dark', width: 1440 },
  { lang: 'en', theme: 'dark', width: 390 },
  { lang: 'zh', theme: 'light', width: 390 },
];
const HOSTILE = Buffer.concat([
  Buffer.from('<img src=x onerror="window.hacked=1">\'"\\'),
  Buffer.from([0xff, 0, 0x1b]),
]);
// An object as JDK 17 writes it, in gzip. It has a long, a text, an enum, a BigDecimal, a LocalDateTime, a list,
// a map, and a reference to itself.
const JAVA_ORDER = Buffer.from(
  'H4sIAAAAAAAA/2VSTWgTQRR+2XSTjW1tbbVSJLSIqKfkKuSgjbF0ddsKKYoUsdNkupmyP3H2bbLpoRARRRRP9uBB7EEPQg/SkxY9iIee9SJ4qq' +
    'KXSk4eVBTrzCYxFQf2Z+a9773vfd+sNUD1OKjTvEj5u7vVK1+eHhtRQDsLCisaoBBEGDYWSYWkkdk0bbgFYuUI0hmxyxigzvs1yhEGmjkWccx0' +
    'HjlzTBlkSG0Pob8Z9JFZaYN5KEJdtsspQt+uyCQpS0yZs4KIDDUjNsFSOsvMHC0wm1gS6VFrASFuhJQlwkPBB6G3eXIkL7eZoAyjIFdEjNcra6' +
    'XkAKk85SuXr28cOjyx3gMQlKsJFSC+3TOifQhEjc8vVj89uzXaWH3ZeH5NIAdDpOSXGuOc1CT9oP42eX+TPIhCRBd02BIVzQCUapd8C9C+ECS1' +
    'SOkOUpPygY+rj77Vb55QJEStEMunAYf+Tt6Ub89TfmNtJdl9b+u2IpmJYnGfgzKrT27MHa1srz9uHytyLPkN/jYLGU4QryRUVOPvX70emnsTBW' +
    'Uc9lguKY6TArpchwSWOPVKrlUMyidPNeWpau2KKLWljqi5t1NTel1arEfOXcLhaCiYBq0VyPb7w1RpU6pj08zmgYs/6senBQMxrieuDDUgxhy8' +
    'QKz/rG1JlAmuwjL0tST8t2wr5c6vhyNPMj+TUYjpoM0zPO36DoqxxK9BHRNLOgwuMO7hlOssUe5ma0iFsjr0WG6VepinmGUCEPOY6fj2LCRsYj' +
    'oM/aK4P8pstklhp7N+t56d0Ijs2teD32PazFbbiIgahBBtmUP3rtvXVmhA5LXVDG0+I7ruDpaF5ufH9Nwf7zcwQYcDAAA=',
  'base64',
);

const redis = new Redis({ port: Number(port), username: admin, password: 'sesame', connectionName: 'deploy' });
const executablePath = process.env.PATH.split(':')
  .map(dir => `${dir}/chromium`)
  .find(existsSync);
const browser = await chromium.launch({ executablePath });
const problems = [];

async function open({ lang = 'en', theme = 'light', width = 1440, user = admin } = {}) {
  const timezoneId = lang === 'zh' ? 'Asia/Shanghai' : 'UTC';
  const viewport = { width, height: 900 };
  const context = await browser.newContext({ locale: lang, colorScheme: theme, viewport, timezoneId });
  const page = Object.assign(await context.newPage(), {
    variant: `${user}-${lang}-${theme}-${width}`,
    isExpected: () => false,
  });
  page.setDefaultTimeout(60000);
  page.on('pageerror', error => problems.push(`${page.url()}: ${error.stack || error.message}`));
  page.on(
    'console',
    it => it.type() === 'error' && !page.isExpected(it.text()) && problems.push(`${page.url()}: ${it.text()}`),
  );
  page.on('request', it => it.url().startsWith(`${origin}/`) || problems.push(`foreign request: ${it.url()}`));
  // For work on the page without building the server again.
  if (assets)
    await page.route(/\.(js|css)$/, route => route.fulfill({ path: assets + new URL(route.request().url()).pathname }));
  await page.goto(origin);
  await page.locator('input[type=password]').waitFor();
  if (width === 1440 && lang === 'en') await check(page, 'login');
  await page.locator('input[autocomplete=username]').fill(user);
  await page.locator('input[type=password]').fill('sesame');
  await page.keyboard.press('Enter');
  await page.locator('.over').waitFor();
  return page;
}

async function check(page, name) {
  await page.locator('[aria-busy]').first().waitFor({ state: 'detached' });
  await page.evaluate(() => new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done))));
  if (pictures) await page.screenshot({ path: `${pictures}/${kind}-${name}-${page.variant}.png` });
  if (!(await page.evaluate('"axe" in window'))) await page.evaluate(axe);
  const { violations } = await page.evaluate('axe.run({ resultTypes: ["violations"], preload: false })');
  const where = `${name} ${page.variant}`;
  problems.push(...violations.map(it => `${where}: ${it.id} at ${it.nodes[0].target}: ${it.nodes[0].failureSummary}`));
  if (await page.evaluate('document.documentElement.scrollWidth > innerWidth'))
    problems.push(`${where}: scrolls sideways`);
  if (await page.evaluate('window.hacked || document.querySelector("main img")'))
    problems.push(`${where}: a name became markup`);
}

async function show(page, hash) {
  await page.evaluate(it => {
    document.querySelector('#main').replaceChildren();
    history.replaceState(null, '', '#');
    location.hash = it;
  }, hash);
  await page.locator(`#tab-${hash.split('?')[0]}[aria-current]`).waitFor({ state: 'attached' });
  await page.locator('#main > :not(#lost)').first().waitFor({ state: 'attached' });
}

async function tour(page, state, screens = SCREENS) {
  for (const screen of screens) {
    await show(page, screen);
    await check(page, `${state}-${screen}`);
  }
}

const run = line => redis.call(...line.split(' '));
const sees = (page, words) => page.getByText(words).first().waitFor();
const press = (within, name) => within.getByRole('button', { name, exact: true }).last().click();

// Fills the open dialog and confirms it.
async function answer(page, fields, action = 'Save') {
  const dialog = page.locator('dialog').last();
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
  const element = await dialog.elementHandle();
  await press(dialog, action);
  await page.waitForFunction(it => !it.isConnected, element);
}

async function fillServer() {
  const batch = redis.pipeline();
  for (let id = 0; id < 400; id++) {
    batch.hset(`cart:${id}:items`, 'sku:1', id, 'note', '请放在门口').set(`session:${id}`, 'x'.repeat(300), 'EX', 3600);
    batch
      .rpush(`feed:user:${id}`, ...'abcdefgh')
      .zadd('rank:daily', id, `sku:${id}`)
      .xadd('events:orders', '*', 'order', id);
  }
  batch.sadd('feed:followers', ...Array.from({ length: 20000 }, (_, at) => `user:${at}`));
  batch
    .set('product:1', '{"id":12345678901234567890,"tags":["a"]}')
    .set(HOSTILE, HOSTILE)
    .hset('odd', HOSTILE, HOSTILE)
    .call('BF.ADD', 'seen', 'x');
  batch.xgroup('CREATE', 'events:orders', HOSTILE, 0).acl('SETUSER', 'reader', 'on', '>sesame', '~cart:*', '+@read');
  batch
    .config('SET', 'slowlog-log-slower-than', 0)
    .smembers('feed:followers')
    .get(HOSTILE)
    .config('SET', 'slowlog-log-slower-than', 10000);
  batch
    .select(3)
    .mset(...Array.from({ length: 300 }, (_, at) => [`token:${at}`, at]).flat())
    .flushdb()
    .set('token:7', 'newer')
    .select(0);
  assert.deepEqual(
    (await batch.exec()).filter(([error]) => error),
    [],
  );
}

async function incident(page) {
  await show(page, 'overview');
  await sees(page, 'FLUSHDB removed 300 keys from db 3');
  await page.getByRole('link', { name: 'Open recovery' }).click();
  await sees(page, `deploy, ${admin}, 127.0.0.1`);
  await press(page, 'Preview');
  await sees(page, '299 keys would return. 1 have been written since');
  await press(page, 'Restore the deleted keys');
  page.isExpected = words => words.includes('423');
  await press(page, 'Restore');
  await sees(page, 'Allow changes?');
  await check(page, 'allow');
  await answer(page, {}, 'Allow changes');
  await sees(page, '299 keys were restored');
  await check(page, 'restored');
  const [, [, keys], [, newer]] = await redis.pipeline().select(3).dbsize().get('token:7').select(0).exec();
  assert.deepEqual([keys, newer], [300, 'newer']);
}

async function hostileKey(page) {
  await show(page, 'keys');
  await page.getByLabel('Part of a name').fill('img src');
  await page.getByText('Keys found').waitFor();
  await page.locator('.box td button.k').click();
  await press(page.locator('.view'), 'Edit');
  await page.locator('dialog textarea').pressSequentially('\\xfe');
  await check(page, 'editor');
  await answer(page, {});
  assert.deepEqual([...(await redis.getBuffer(HOSTILE))].sort(), [...HOSTILE, 0xfe].sort());
}

async function editors(page) {
  const view = page.locator('.view');
  const cases = [
    ['hash', { Field: 'f', Value: 'v', Expires: '100' }, { Value: 'w' }, () => redis.hgetall('new'), { f: 'w' }],
    ['list', { Value: 'v' }, { Value: 'w' }, () => redis.lrange('new', 0, -1), ['w']],
    ['set', { Member: 'v' }, { Member: 'w' }, () => redis.smembers('new'), ['w']],
    [
      'zset',
      { Member: 'v', Score: '1' },
      { Member: 'w', Score: '2.5' },
      () => redis.zrange('new', 0, -1, 'WITHSCORES'),
      ['w', '2.5'],
    ],
    ['stream', { Fields: 'a "b c"' }, null, async () => (await redis.xrange('new', '-', '+'))[0][1], ['a', 'b c']],
  ];
  for (const [type, first, second, read, expected] of cases) {
    await press(page, 'New key');
    await page.locator('dialog select').selectOption(type);
    await answer(page, { Name: 'new' }, 'Next');
    await answer(page, first);
    await check(page, `value-${type}`);
    if (second) await press(view, 'Edit').then(() => answer(page, second));
    assert.deepEqual(await read(), expected);
    await press(view, 'Remove').then(() => answer(page, {}, 'Remove'));
    assert.equal(type === 'stream' ? await redis.xlen('new') : await redis.exists('new'), 0);
  }
  await press(view, 'Rename').then(() => answer(page, { Name: 'newer' }, 'Rename'));
  await sees(view, /^newer$/);
  await press(view, 'Set expiry').then(() => answer(page, { Expires: '500' }));
  assert.ok((await redis.ttl('newer')) > 400);
  await press(view, 'Delete').then(() => answer(page, {}, 'Delete'));
  assert.equal(await redis.exists('newer', 'new'), 0);
  await redis.set('huge', Buffer.alloc(100e6, 'x'));
  await redis.call('JSON.SET', 'document', '$', '{"title":"Moby-Dick"}');
  await redis.call('TS.ADD', 'series', 86400000, 21.5);
  await redis.call('VADD', 'vectors', 'VALUES', 2, 1, 0, 'alien', 'SETATTR', '{"year":1979}');
  await redis.call('ARSET', 'seats', '18446744073709551614', 'grace');
  for (const [key, words] of [
    ['document', 'Moby-Dick'],
    ['series', '1970-01-02'],
    ['vectors', '1979'],
    ['seats', '18446744073709551614'],
    ['huge', 'of 100,000,000'],
    ['product:1', '12345678901234567890'],
    ['seen', 'Capacity'],
    ['odd', 'onerror'],
    ['rank:daily', 'sku:399'],
  ]) {
    await show(page, `keys?key=${key}`);
    await sees(view, words);
    await check(page, `value-${key.split(':')[0]}`);
  }
  // The checks of these two must also pass.
  await redis.call('TS.ADD', 'series', 86400001, 'NaN');
  await redis.call('VADD', 'vectors', 'VALUES', 2, 0, 1, 'bare');
  for (const key of ['series', 'series', 'vectors', 'vectors']) {
    await show(page, `keys?key=${key}`);
    await press(view, 'Remove').then(() => answer(page, {}, 'Remove'));
  }
}

// Another client writes while an editor is open. Its write must survive the click on Save.
async function concurrentEdits(page) {
  const view = page.locator('.view');
  const dialog = page.locator('dialog');
  const cases = [
    ['JSON.SET shared $ {"paid":true,"street":"a"}', 'JSON.SET shared $.paid false', 'JSON.GET shared', 'fals'],
    ['SET shared 一二三', 'SET shared 一两三', 'GET shared', '两'],
    ['HSET shared lock ann', 'HSET shared lock bob', 'HGET shared lock', 'bob'],
    ['HSET shared lock ann', 'DEL shared', 'EXISTS shared'],
    ['RPUSH shared a', 'LPUSH shared b', 'LRANGE shared 0 -1', 'b'],
    ['ZADD shared 0.1 a', 'ZADD shared inf a', 'ZSCORE shared a', 'inf'],
    ['ARSET shared 7 a', 'ARSET shared 7 b', 'ARGET shared 7', 'b'],
    ['SET shared ann', 'SET shared bob', 'GET shared', 'bob', 'Delete'],
    ['TS.ADD shared 5 1', 'TS.ADD shared 5 77 ON_DUPLICATE LAST', 'TS.GET shared', '77', 'Remove'],
  ];
  for (const [first, other, read, difference, action] of cases) {
    await run('DEL shared').then(() => run(first));
    await show(page, 'keys?key=shared');
    await press(view, action ?? (first.startsWith('JSON') ? 'Edit $' : 'Edit'));
    await run(other);
    const expected = await run(read);
    await press(dialog, action ?? 'Save');
    await sees(dialog, 'Nothing was saved.');
    assert.deepEqual(await run(read), expected, other);
    if (difference) assert.equal(await dialog.locator('mark').last().textContent(), difference);
    if (first.startsWith('JSON')) await check(page, 'conflict');
    await press(dialog, 'Cancel');
    if (difference) await sees(view, new RegExp(difference, 'i'));
  }
  // The open key follows the server, and can then be edited.
  await show(page, 'keys?key=shared');
  await run('DEL shared').then(() => run('JSON.SET shared $ {"street":"later"}'));
  await sees(view, 'later');
  await press(view, 'Edit $').then(() => answer(page, { Value: '{"street":"mine"}' }));
  assert.equal(await run('JSON.GET shared'), '{"street":"mine"}');
  await run('DEL shared');
}

// Data for the key browser.
async function fillForBrowsing() {
  const batch = redis.pipeline();
  const packed = "redis.call('SET', KEYS[1], cmsgpack.pack({{name = '李四'}, -40000, 2.5, true}))";
  batch.eval(packed, 1, 'coded:packed');
  batch.set('coded:java', gunzipSync(JAVA_ORDER));
  batch.set('coded:bomb', gzipSync(Buffer.alloc(200e6, 'a')));
  batch.set('coded:cut', gunzipSync(JAVA_ORDER).subarray(0, 300));
  batch.set('coded:deep', Buffer.alloc(50000, 0x91));
  batch.hset('coded:session', 'order', JAVA_ORDER, 'note', gzipSync('leave at the door'));
  const nested = gzipSync(Buffer.concat([Buffer.from([0xdd, 0, 0x0f, 0, 0]), Buffer.alloc(0xf0000, 0x90)]));
  batch.rpush('coded:many', ...Array(100).fill(nested));
  batch.set('odd[1]*:a', 1).set('odd[1]*:b', 1);
  batch.hset('stock', ...Array.from({ length: 30000 }, (_, at) => [`sku-${at}-left`, at]).flat());
  batch.call('JSON.SET', 'order', '$', ORDER);
  const rows = Array.from({ length: 5000 }, (_, id) => ({ id, name: `row ${id}` }));
  batch.call('JSON.SET', 'catalog', '$', JSON.stringify({ rows, text: 'x'.repeat(100000) }));
  batch.call('TS.CREATE', 'load');
  const sample = at => [
    'load',
    1798675200000 + at * 10000,
    at === 7001 ? 99.5 : Math.round(40 + 20 * Math.sin(at / 900)),
  ];
  batch.call('TS.MADD', ...Array.from({ length: 20000 }, (_, at) => sample(at)).flat());
  batch.call('FT.CREATE', ...'books PREFIX 1 book: SCHEMA title TEXT year NUMERIC tags TAG'.split(' '));
  for (let id = 0; id < 45; id++)
    batch.hset(`book:${id}`, 'title', id === 7 ? '红楼梦 <img>' : `volume ${id}`, 'year', 1900 + id);
  assert.deepEqual(
    (await batch.exec()).filter(([error]) => error),
    [],
  );
}

const ORDER =
  '{"id":12345678901234567890,"paid":true,"to":{"street":"a","q\\"\\\\.*":1},"lines":[{"sku":"x","n":1},{"sku":"y","n":1}]}';

// Opens a folder of the tree, and lets its scan finish.
async function openFolder(page, name) {
  const item = page.locator(`li:has(> div > [id="folder-${name}"])`);
  await item.locator('.fold').click();
  await item.locator('section').waitFor();
  const more = item.locator('section > .more button');
  while ((await more.count()) > 0) {
    const button = await more.elementHandle({ timeout: 1000 }).catch(() => null);
    await button?.dispatchEvent('click');
    await page.waitForFunction(it => !it?.isConnected, button);
  }
}

// Looks at each screen of the key browser, in any language.
async function browse(page) {
  const view = page.locator('.view');
  await show(page, 'keys');
  await openFolder(page, 'book:');
  const books = await page.locator('.tree [name^="book:"]').evaluateAll(all => all.map(it => it.name));
  assert.deepEqual(
    books,
    Array.from({ length: 45 }, (_, id) => `book:${id}`),
  );
  await check(page, 'tree');
  for (const [key, words] of [
    ['order', '12345678901234567890'],
    ['catalog', '[5,000]'],
    ['load', '99.5'],
    [
      'coded:java',
      /id: 9007199254740993.*2026-12-31T08:30:00.*"张三 🙂".*price: -0.05.*self: Order \{…\}.*State.PAID/s,
    ],
    ['coded:session', 'gzip + Java'],
  ]) {
    await show(page, `keys?key=${key}`);
    await sees(view, words);
    await view.evaluate(it => innerWidth < 1000 && it.scrollIntoView());
    await check(page, `value-${key.replace(':', '-')}`);
  }
  await show(page, 'keys?key=stock');
  await view.locator('input[type=search]').fill('2999');
  await sees(view, 'sku-29999-left');
  await sees(view, 'sku-12999-left');
  await view.evaluate(it => innerWidth < 1000 && it.scrollIntoView());
  await check(page, 'fields');
  await show(page, 'indexes');
  await sees(page, 'volume');
  await check(page, 'indexes');
  await show(page, 'keys?find=cart:');
  await page.locator('h1 ~ button').last().click();
  await page.locator('dialog .act').click();
  await page.locator('dialog .box').waitFor();
  await check(page, 'sweep');
  await page.keyboard.press('Escape');
}

async function decodedValues(page) {
  const view = page.locator('.view');
  for (const [key, words] of [
    ['packed', /"name": "李四".*-40000\s+2.5\s+true/s],
    ['bomb', /^a{65536}…$/],
    ['cut', /^\\xac\\xed/],
    ['deep', /^\\x91\\x91/],
    ['session', 'leave at the door'],
  ]) {
    await show(page, `keys?key=coded:${key}`);
    await sees(view, words);
    const isDecoded = !['cut', 'deep'].includes(key);
    assert.equal(await view.getByRole('button', { name: 'Edit' }).count(), isDecoded ? 0 : 1, key);
  }
  // The first of these uses up the budget of the page.
  await show(page, 'keys?key=coded:many');
  await sees(view, 'gzip + MessagePack');
  assert.equal(await view.getByText('gzip + MessagePack').count(), 1);
}

async function queries(page) {
  await show(page, 'indexes');
  await sees(page, '1 to 20 of 45');
  await press(page, 'Next page');
  await sees(page, '21 to 40 of 45');
  await page.getByLabel('Query', { exact: true }).fill('红楼梦 @year:[1905 1910]');
  await press(page, 'Search');
  await sees(page, '1 to 1 of 1');
  await check(page, 'query');
  await page.getByRole('link', { name: 'book:7' }).click();
  await sees(page.locator('.view'), '1907');
}

// Two browsers edit one document. No write of one may undo a write of the other.
async function editsByPath(ann, bob) {
  const order = () => redis.call('JSON.GET', 'order');
  for (const page of [ann, bob]) await show(page, 'keys?key=order');
  await press(ann, 'Edit $.to.street');
  await press(bob, 'Edit $.paid').then(() => answer(bob, { Value: 'false' }));
  await answer(ann, { Value: '"b"' });
  assert.equal(await order(), ORDER.replace('true', 'false').replace('"a"', '"b"'));

  await press(ann, 'Edit $.id');
  await press(bob, 'Edit $.id').then(() => answer(bob, { Value: '2' }));
  await press(ann.locator('dialog'), 'Save');
  await sees(ann, 'Nothing was saved.');
  await press(ann, 'Cancel');

  // The index now names another line, whose number is the same.
  await ann.locator('[id="part-$.lines[0]"]').click();
  await press(ann, 'Edit $.lines[0].n');
  await press(bob, 'Remove $.lines[0]').then(() => answer(bob, {}, 'Remove'));
  await ann.locator('dialog textarea').fill('5');
  await press(ann.locator('dialog'), 'Save');
  await sees(ann, 'Nothing was saved.');
  await press(ann, 'Cancel');

  await press(ann, 'Remove $.to["q\\"\\\\.*"]').then(() => answer(ann, {}, 'Remove'));
  await press(ann, 'Add $.to').then(() => answer(ann, { Name: '城市', Value: '"杭州"' }, 'Add'));
  await press(ann, 'Add $.lines').then(() => answer(ann, { Value: '[]' }, 'Add'));
  assert.equal(await order(), '{"id":2,"paid":false,"to":{"street":"b","城市":"杭州"},"lines":[{"sku":"y","n":1},[]]}');
  await redis.call('JSON.SET', 'order', '$', ORDER);

  await show(ann, 'keys?key=catalog');
  await ann.locator('[id="part-$.rows"]').click();
  await ann.getByLabel('First element shown').fill('4321');
  await ann.keyboard.press('Enter');
  await ann.locator('[id="part-$.rows[4321]"]').click();
  await press(ann, 'Edit $.rows[4321].name').then(() => answer(ann, { Value: '"new"' }));
  assert.equal(await redis.call('JSON.GET', 'catalog', '$.rows[4321]'), '[{"id":4321,"name":"new"}]');
}

// The deletion takes the keys that it has counted, and can be undone.
async function deletionByPattern(page) {
  await show(page, 'keys');
  await openFolder(page, 'odd[1]*:');
  await sees(page.locator('.tree'), 'odd[1]*:b');
  // The deletion proposes the keys that the search has found.
  await redis.mset('App\\Models[1]', 1, 'AppModels1', 1);
  await page.getByLabel('Part of a name').fill('p\\Models[1]');
  await page.locator('.box td button.k').waitFor();
  await press(page, 'Delete by pattern').then(() => answer(page, {}, 'Count the keys'));
  await sees(page, 'Do not count on Recovery');
  await answer(page, {}, 'Delete');
  assert.deepEqual(await redis.mget('App\\Models[1]', 'AppModels1'), [null, '1']);
  await redis.mset(...Array.from({ length: 2500 }, (_, at) => [`old:${at}`, at]).flat());
  const before = await redis.dbsize();
  await press(page, 'Delete by pattern').then(() => answer(page, { Pattern: 'old:*' }, 'Count the keys'));
  await sees(page, 'Delete 2,500 keys?');
  assert.equal(await redis.dbsize(), before);
  await redis.set('old:but-new', 1);
  await answer(page, {}, 'Delete');
  assert.equal(await redis.dbsize(), before - 2500 + 1);
  assert.deepEqual(await redis.keys('old:*'), ['old:but-new']);
  await show(page, 'recovery');
  await sees(page, 'DEL removed 2,500 keys');
}

async function allowChanges(page) {
  await press(page, 'Allow changes');
  await sees(page, 'Changes allowed');
  return page;
}

async function commandLine(page) {
  await page.locator('#main').press('/');
  const input = page.getByLabel('Command to run');
  await input.pressSequentially('hgeta');
  await sees(page.locator('.ghost'), 'LL key');
  for (const [line, words] of [
    ['hgetall cart:7:items', '"sku:1" => "7"'],
    ['smembers feed:followers', 'Show more'],
    ['get "a b" c', 'wrong number'],
  ]) {
    await input.fill(line);
    await input.press('Enter');
    await sees(page.locator('#cmd'), words);
  }
  await check(page, 'prompt');
  await input.fill('flushall');
  await input.press('Enter');
  await sees(page, /FLUSHALL removes [\d,]+ keys/);
  await press(page, 'Cancel');
  await sees(page, 'Cancelled');
  await input.press('Escape');
}

async function tailAndSettings(page) {
  await show(page, 'streams');
  await press(page, 'Listen');
  await sees(page.locator('.tail'), 'psubscribe');
  await redis.publish('news', HOSTILE);
  await sees(page.locator('.tail'), 'news <img');
  await check(page, 'tail');
  await show(page, 'settings');
  await page.getByLabel('Name or description').fill('console-label');
  await press(page, 'Edit').then(() => answer(page, { Value: 'production' }));
  assert.deepEqual(await redis.config('GET', 'console-label'), ['console-label', 'production']);
}

async function typeCommand(page, line) {
  await page.getByLabel('Command to run').fill(line);
  await page.keyboard.press('Enter');
  await sees(page.getByRole('log'), line);
}

// Clicks that could destroy something by surprise, and facts that the user needs before such a click.
const HARMS = {
  async 'the screen and the command line show the database that they use'(page) {
    await redis.pipeline().set('twin', 'zero').select(3).mset('twin', 'three', 'only-in-3', 1).select(0).exec();
    await show(page, 'keys?key=twin');
    await sees(page.locator('.view'), /^zero$/);
    await page.locator('#ask').click();
    await typeCommand(page, 'SELECT 3');
    assert.equal(await page.locator('#db').inputValue(), '3');
    await sees(page, 'Choose a key');
    await sees(page, 'only-in-3');

    for (const line of ['MULTI', 'SELECT 5', 'DISCARD']) await typeCommand(page, line);
    await sees(page, 'Select the database before MULTI.');

    await page.locator('#db').selectOption('0');
    await sees(page.locator('#cmd form'), '127.0.0.1>');
    await page.getByLabel('Command to run').press('Escape');
  },

  async 'Delete spares a value that has changed since it was shown'(page) {
    const view = page.locator('.view');
    const large = 'x'.repeat(400000);
    await redis.hset('wide', ...Array.from({ length: 150 }, (_, at) => [at, 'a']).flat());
    for (const [first, other] of [
      ['HSET lock owner ann', 'HSET lock owner bob'],
      ['RENAME wide lock', 'HPEXPIRE lock 9000000 FIELDS 1 149'],
      ['JSON.SET lock $ {"owner":"ann"}', 'JSON.SET lock $.owner "bob"'],
      [`JSON.SET lock $ {"owner":"ann","pad":"${large}"}`, 'JSON.SET lock $.owner "bob"'],
      ['XADD lock 1 a 1', 'XADD lock 2 a 1'],
      ['BF.ADD lock ann', 'BF.ADD lock bob'],
      [`SET lock ${large}`, 'SETRANGE lock 0 bob'],
      [`HSET lock pad ${large}`, 'HSET lock owner bob'],
    ]) {
      for (const isChanged of [false, true]) {
        await run(first);
        if (first.startsWith('RENAME')) await run('COPY lock wide');
        await show(page, 'keys?key=lock');
        await view.locator('.value .region:not([aria-busy])').waitFor();
        await press(view, 'Delete');
        if (isChanged) {
          await run(other);
          await press(page.locator('dialog'), 'Delete');
          await sees(page, 'Nothing was saved.');
          assert.equal(await redis.exists('lock'), 1, other);
        }
        await answer(page, {}, isChanged ? 'Delete anyway' : 'Delete');
        assert.equal(await redis.exists('lock'), 0, other);
      }
    }
  },

  async 'Delete compares with the value that a click has frozen'(page) {
    const view = page.locator('.view');
    await run('SET lock ann');
    await show(page, 'keys?key=lock');
    await view.locator('pre').click();
    await run('SET lock bob EX 7000');
    await sees(view, '117 min');
    await view.locator('#delete').dispatchEvent('click');
    await press(page.locator('dialog'), 'Delete');
    await sees(page, 'Nothing was saved.');
    assert.equal(await redis.get('lock'), 'bob');
  },

  async 'a new user does not replace an old one'(page) {
    await run('ACL SETUSER shop on >cart ~shop:* +get');
    const before = await run('ACL LIST');
    await show(page, 'access');
    await press(page, 'New user');
    await page.locator('dialog').getByLabel('User', { exact: true }).fill('shop');
    await page.locator('dialog').getByLabel('Rules').fill('nopass');
    await press(page, 'Save');
    await sees(page, 'A user with this name exists.');
    assert.deepEqual(await run('ACL LIST'), before);
    await page.locator('dialog').getByLabel('User', { exact: true }).fill('other');
    await answer(page, {});
    assert.ok((await run('ACL USERS')).includes('other'));
  },

  async 'the TTL of a member is shown, and survives an edit'(page) {
    const view = page.locator('.view');
    const ttl = async member => (await run(`STTL online MEMBERS 1 ${member}`))[0];
    await run('SADDEX online EX 36000 MEMBERS 1 ann');
    await show(page, 'keys?key=online');
    await sees(view, '10 h');
    await check(page, 'member');
    for (const name of ['ann', 'anna']) {
      await press(view, 'Edit').then(() => answer(page, { Member: name }));
      assert.ok((await ttl(name)) > 35000);
    }
    assert.deepEqual(await redis.smembers('online'), ['anna']);
    await press(view, 'Edit').then(() => answer(page, { Expires: '500' }));
    assert.ok(Math.abs((await ttl('anna')) - 450) <= 50);
    await press(view, 'Edit').then(() => answer(page, { Expires: '' }));
    assert.equal(await ttl('anna'), -1);
  },

  async 'a blessed key has a mark'(page) {
    await run('SET counter 1');
    await show(page, 'keys?key=counter');
    await sees(page.locator('.facts'), 'in memory');
    assert.equal(await page.getByText('blessed').count(), 0);
    await run('BLESS SET counter NO-EVICT');
    await sees(page.locator('.facts'), 'blessed: never evicted');
  },

  async 'a deletion by pattern warns if the server holds no files'(page) {
    await redis.mset(...Array.from({ length: 150 }, (_, at) => [`old:${at}`, at]).flat());
    await show(page, 'keys');
    for (const hold of [3600, 0]) {
      await run(`CONFIG SET recovery-hold ${hold}`);
      await press(page, 'Delete by pattern').then(() => answer(page, { Pattern: 'old:*' }, 'Count the keys'));
      await sees(page, 'Delete 150 keys?');
      assert.equal(await page.getByText('Do not count on Recovery').count(), hold ? 0 : 1);
      await press(page, 'Cancel');
    }
  },

  async 'a text can be saved after a conflict, but only over what was shown'(page) {
    const dialog = page.locator('dialog');
    await run('SET note first');
    await show(page, 'keys?key=note');
    await press(page.locator('.view'), 'Edit');
    await dialog.getByLabel('Value').fill('mine');
    for (const [other, action, words] of [
      ['SET note bob', 'Save', /^bob$/],
      ['SET note carl', 'Save anyway', /^carl$/],
    ]) {
      await run(other);
      await press(dialog, action);
      await sees(dialog.locator('mark'), words);
    }
    await check(page, 'anyway');
    await answer(page, {}, 'Save anyway');
    assert.equal(await redis.get('note'), 'mine');

    await press(page.locator('.view'), 'Edit');
    await run('DEL note');
    await press(dialog, 'Save');
    await sees(dialog, 'deleted or replaced');
    await answer(page, {}, 'Save anyway');
    assert.equal(await redis.get('note'), 'mine');
  },

  async 'Chinese stays text beside a CRLF, and each line end survives an edit'(page) {
    const view = page.locator('.view');
    for (const value of ['你好\r\n世界\r\n', '你好\r\n世界\n\\', '你好\0世界\r']) {
      await redis.set('letter', value);
      await show(page, 'keys?key=letter');
      await sees(view, /你好.*世界/s);
      await press(view, 'Edit');
      const typed = await page.locator('dialog textarea').inputValue();
      await answer(page, { Value: typed.replace('世界', '杭州') });
      assert.equal(await redis.get('letter'), value.replace('世界', '杭州'));
    }
  },

  async 'Latency names each user of a slow command'(page) {
    await run('CONFIG SET slowlog-log-slower-than 0');
    for (const username of ['billing', 'reports']) {
      await run(`ACL SETUSER ${username} on >sesame ~* +@all`);
      const other = new Redis({ port: Number(port), username, password: 'sesame' });
      await other.eval('for i = 1, 3e6 do end', 0);
      other.disconnect();
    }
    await run('CONFIG SET slowlog-log-slower-than 10000');
    await show(page, 'latency');
    await sees(page.locator('.end', { hasText: 'billing' }), 'reports');
    await check(page, 'callers');
  },

  // This one is last, because its failure ends all logins.
  async 'Enter in the empty editor of a password keeps it'(page) {
    await run('CONFIG SET masterauth sesame');
    await show(page, 'settings');
    await page.getByLabel('Name or description').fill('password of the default user');
    await press(page, 'Edit');
    await page.keyboard.press('Enter');
    await page.locator('dialog input:invalid').waitFor();
    await press(page, 'Cancel');
    assert.deepEqual(await run('CONFIG GET requirepass'), ['requirepass', 'sesame']);

    await page.getByLabel('Name or description').fill('password for authenticating');
    await press(page, 'Remove').then(() => answer(page, {}, 'Remove'));
    assert.deepEqual(await run('CONFIG GET masterauth'), ['masterauth', '']);
  },
};

const VERDICTS = { cluster: /takes over in about/, sentinel: /its 3 sentinels can promote/, group: /leads the group/ };
if (kind in VERDICTS) {
  for (const variant of [{}, { lang: 'zh', theme: 'dark', width: 390 }]) {
    const page = await open(variant);
    await tour(page, 'full');
    if (variant.lang) await sees(page.locator('#live'), 'UTC+8');
    if (kind === 'cluster' && !variant.lang) {
      // The last of three primaries has the slot of this name.
      await show(page, 'keys?find=load');
      await sees(page, 'would be on node 127.0.0.1:');
      // This node has the slots of both.
      await redis.pipeline().set('{b}old', 1).set('{f}old', 1).exec();
      await press(await allowChanges(page), 'Delete by pattern');
      await answer(page, { Pattern: '*old' }, 'Count the keys');
      await sees(page, 'Delete 2 keys?');
      await answer(page, {}, 'Delete');
      assert.deepEqual(await redis.keys('*old'), []);
    }
    await show(page, 'nodes');
    if (!variant.lang) await sees(page, VERDICTS[kind]);
    if (!variant.lang && kind === 'group') await sees(page, 'does not answer');
  }
} else if (kind === 'harm') {
  for (const [name, visit] of Object.entries(HARMS)) {
    const page = await allowChanges(await open());
    page.setDefaultTimeout(20000);
    await visit(page).catch(error => problems.push(`${name}: ${error.message}`));
    await page.context().close();
  }
} else if (kind === 'cold') {
  const page = await open();
  for (const name of ['Memory', 'Disk'])
    await page.getByRole('row').filter({ hasText: name }).locator('.bar').first().waitFor({ state: 'attached' });
  await check(page, 'bars');

  for (const [key, marks] of Object.entries({ text: 1, hash: 1, hot: 0, tiny: 0 })) {
    await show(page, `keys?key=${key}`);
    await sees(page.locator('.view h2'), key);
    await sees(page.locator('.facts'), 'in memory');
    assert.equal(await page.getByText('cold: was on the disk').count(), marks, key);
    await check(page, key);
  }
} else if (kind === 'browse') {
  await fillServer();
  await fillForBrowsing();
  const page = await open();
  await browse(page);
  await decodedValues(page);
  await queries(page);
  await editsByPath(await allowChanges(page), await allowChanges(await open()));
  await deletionByPattern(page);
  for (const variant of VARIANTS) {
    const other = await open(variant);
    await browse(other);
    await other.context().close();
  }
} else {
  const page = await open();
  await tour(page, 'empty', kind === 'all' ? SCREENS : ['keys']);
  await fillServer();
  await tour(page, 'full', kind === 'all' ? SCREENS : ['overview', 'latency']);
  await incident(page);
  await hostileKey(page);
  await concurrentEdits(page);
  if (kind === 'all') {
    await editors(page);
    await commandLine(page);
    await tailAndSettings(page);
    await redis.multi().select(3).flushdb().select(0).exec();
    for (const variant of VARIANTS) {
      const other = await open(variant);
      await tour(other, 'full', [...SCREENS, 'more']);
      await other.context().close();
    }
    const reader = await open({ user: 'reader' });
    await tour(reader, 'denied');
    await show(reader, 'keys?key=product:1');
    await sees(reader, 'ACL SETUSER reader "%R~product:1"');
    reader.isExpected = words => words.includes('401');
    await redis.acl('DELUSER', 'reader');
    await reader.evaluate('location.hash = "streams"');
    await sees(reader, 'The session has ended.');
    await reader.context().close();
  }
  await show(page, 'overview');
  if (kind === 'all') {
    await redis.client('PAUSE', 600000, 'ALL');
    await sees(page.locator('.finds'), 'All commands wait in a pause');
    await redis.client('UNPAUSE');
    await page.locator('#lost').waitFor({ state: 'hidden' });
    const pid = Number((await redis.info('server')).match(/process_id:(\d+)/)[1]);
    process.kill(pid, 'SIGSTOP');
    await sees(page, 'Showing data from').finally(() => process.kill(pid, 'SIGCONT'));
    await page.locator('#lost').waitFor({ state: 'hidden' });
  }
  page.isExpected = words => words.includes('net::ERR_');
  await redis.config('SET', 'console-port', 0);
  await sees(page, 'Showing data from');
  await check(page, 'lost');
}
await browser.close();
redis.disconnect();
assert.deepEqual([...new Set(problems)], []);
