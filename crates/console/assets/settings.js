// Settings: all directives, the changed ones first, and who changed them.

import { ask, plain, post, repliesOf } from './api.js';
import { button, dialog, dim, field, fill, h, heading, mono, notice, region, table } from './dom.js';
import { eventTable } from './overview.js';
import { S, t } from './state.js';

// Rows that are shown before the user filters.
const ROWS_MAX = 40;

async function load() {
  const values = plain((await ask(['CONFIG', 'GET', '*']))[0]);
  const directives = plain(/** @type {DirectiveRow[]} */ ((await repliesOf(await post('directives')))[0]));
  return directives
    .filter(([name]) => name in values)
    .map(([name, usual, doc, isFixed, isSecret]) => ({
      name,
      usual,
      doc,
      isFixed,
      isSecret,
      value: values[name],
      isChanged: values[name] !== usual,
    }))
    .sort((a, b) => Number(b.isChanged) - Number(a.isChanged) || a.name.localeCompare(b.name));
}

/** @typedef {Awaited<ReturnType<typeof load>>[0]} Directive */

/** @param {Directive} it */
function change(it) {
  const value = field(t('Value'), {
    class: 'm',
    type: it.isSecret ? 'password' : 'text',
    // A secret is not shown, so an empty field does not mean that the user has emptied it.
    value: it.isSecret ? '' : it.value,
    required: Boolean(it.isSecret),
  });
  const preview = h('code', { class: 'sh' });
  const show = () =>
    (preview.textContent = `CONFIG SET ${it.name} ${it.isSecret ? '…' : JSON.stringify(value.input.value)}`);
  value.input.oninput = show;
  show();
  return dialog(it.name, [h('p', { lang: 'en' }, it.doc), value, preview], t('Save'), () =>
    ask(['CONFIG', 'SET', it.name, value.input.value]),
  );
}

/** @param {Directive} it */
const removeSecret = it =>
  dialog(
    t('Remove {0}?', it.name),
    [
      it.name === 'requirepass' && h('p', { class: 'red' }, t('Every client can then connect without a password.')),
      h('code', { class: 'sh' }, `CONFIG SET ${it.name} ""`),
    ],
    t('Remove'),
    () => ask(['CONFIG', 'SET', it.name, '']),
  );

export function settings() {
  const filter = h('input', {
    type: 'search',
    placeholder: t('Name or description'),
    'aria-label': t('Name or description'),
    spellcheck: 'false',
  });
  const list = region(async element => {
    const all = await load();
    const rows = h('div');
    /** @param {boolean} isDone */
    const changed = isDone => (isDone ? element.reload() : undefined);
    /** @param {Directive} it */
    const row = it => [
      [h('b', { class: 'm' }, it.name), h('div', { class: 'dim', lang: 'en' }, it.doc.replaceAll('`', ''))],
      [
        mono(it.isSecret && it.value ? '••••••' : it.value || '""'),
        it.isChanged && h('div', {}, dim(t('default {0}', it.usual || '""'))),
      ],
      !it.isFixed && [
        button(t('Edit'), () => change(it).then(changed), ''),
        Boolean(it.isSecret && it.value) && button(t('Remove'), () => removeSecret(it).then(changed), ''),
      ],
    ];
    function applyFilter() {
      const words = filter.value.toLowerCase();
      const found = all.filter(it => `${it.name} ${it.doc}`.toLowerCase().includes(words));
      const most = words ? Infinity : Math.max(ROWS_MAX, found.filter(it => it.isChanged).length);
      fill(
        rows,
        found.length
          ? table([t('Directive'), [t('Value'), 'value'], ['', 'tools']], found.slice(0, most).map(row))
          : notice(t('No directive matches')),
        found.length > most && h('p', { class: 'dim more' }, t('{0} of {1} are shown.', most, found.length)),
      );
    }
    filter.oninput = applyFilter;
    applyFilter();
    return rows;
  });
  const rewrite = () =>
    dialog(
      t('Write the configuration file?'),
      h('p', {}, t('The present values then last beyond a restart.'), ' ', mono(S.info.config_file)),
      t('Save'),
      () => ask(['CONFIG', 'REWRITE']),
    );
  const history = region(async () => {
    const events = S.events.filter(it => it.text[0].startsWith('CONFIG ')).slice(0, 30);
    return events.length ? eventTable(events) : notice(t('No changes since the start'));
  }, 2);
  return h(
    'div',
    { class: 'cols two' },
    h(
      'section',
      {},
      heading('h1', t('Settings'), t('Those that differ from the default come first.')),
      h('div', { class: 'find' }, filter, S.info.config_file && button(t('Write to the file'), rewrite)),
      list,
    ),
    h('section', {}, heading('h2', t('History')), history),
  );
}
