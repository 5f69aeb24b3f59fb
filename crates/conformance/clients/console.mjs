// Drives the console in Chromium. Arguments: the run, the server's port, the console's port, and a user.
//
// The run is `quick`, `all`, `sentinel` or `cluster`. Every visit fails on an axe-core violation, an
// error of the page, a foreign request or sideways scrolling.
// OCHRE_CONSOLE_PICTURES names a directory for a screenshot of each visit.

import assert from 'node:assert/strict';
import { existsSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import Redis from 'ioredis';
import { chromium } from 'playwright-core';

const [kind, port, consolePort, admin] = process.argv.slice(2);
const { OCHRE_CONSOLE_PICTURES: pictures, OCHRE_CONSOLE_ASSETS: assets } = process.env;
const axe = readFileSync(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');
const origin = `http://127.0.0.1:${consolePort}`;
const SCREENS = ['overview', 'keys', 'latency', 'nodes', 'recovery', 'streams', 'settings', 'access'];
const HOSTILE = Buffer.concat([
  Buffer.from('<img src=x onerror="window.hacked=1">\'"\\'),
  Buffer.from([0xff, 0, 0x1b]),
]);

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
  await page.getByLabel('Name or pattern').fill('<img');
  await page.getByText('Keys found').waitFor();
  await page.locator('button.k').click();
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
}

// Another client writes while an editor is open. Its write must survive the click on Save.
async function concurrentEdits(page) {
  const view = page.locator('.view');
  const dialog = page.locator('dialog');
  const run = line => redis.call(...line.split(' '));
  const cases = [
    ['JSON.SET shared $ {"paid":true,"street":"a"}', 'JSON.SET shared $.paid false', 'JSON.GET shared', 'fals'],
    ['SET shared 一二三', 'SET shared 一两三', 'GET shared', '两'],
    ['HSET shared lock ann', 'HSET shared lock bob', 'HGET shared lock', 'bob'],
    ['HSET shared lock ann', 'DEL shared', 'EXISTS shared'],
    ['RPUSH shared a', 'LPUSH shared b', 'LRANGE shared 0 -1', 'b'],
    ['ZADD shared 0.1 a', 'ZADD shared inf a', 'ZSCORE shared a', 'inf'],
    ['ARSET shared 7 a', 'ARSET shared 7 b', 'ARGET shared 7', 'b'],
  ];
  for (const [first, other, read, difference] of cases) {
    await run('DEL shared').then(() => run(first));
    await show(page, 'keys?key=shared');
    await press(view, 'Edit');
    await run(other);
    const expected = await run(read);
    await press(dialog, 'Save');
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
  await press(view, 'Edit').then(() => answer(page, { Value: '{"street":"mine"}' }));
  assert.equal(await run('JSON.GET shared'), '{"street":"mine"}');
  await run('DEL shared');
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

if (kind === 'sentinel' || kind === 'cluster') {
  for (const variant of [{}, { lang: 'zh', theme: 'dark', width: 390 }]) {
    const page = await open(variant);
    await tour(page, 'full');
    if (variant.lang) await sees(page.locator('#live'), 'UTC+8');
    if (kind === 'cluster' && !variant.lang) {
      // The last of three primaries has the slot of this name.
      await show(page, 'keys?find=load');
      await sees(page, 'would be on node 127.0.0.1:');
    }
    await show(page, 'nodes');
    if (!variant.lang) await sees(page, kind === 'cluster' ? /takes over in about/ : /its 3 sentinels can promote/);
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
    for (const [lang, theme, width] of [
      ['zh', 'dark', 1440],
      ['en', 'dark', 390],
      ['zh', 'light', 390],
    ]) {
      const other = await open({ lang, theme, width });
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
  page.isExpected = words => words.includes('net::ERR_');
  await redis.config('SET', 'console-port', 0);
  await sees(page, 'Showing data from');
  await check(page, 'lost');
}
await browser.close();
redis.disconnect();
assert.deepEqual([...new Set(problems)], []);
