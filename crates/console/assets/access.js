// Access: who may do what, who was refused, and the certificate.

import { Failure, ask, infoOf, partsOf, plain, shown, split } from './api.js';
import { button, date, dialog, dim, duration, field, h, heading, mono, notice, number, region, wide } from './dom.js';
import { S, t } from './state.js';

/**
 * A line of ACL LIST, in words. Password hashes are left out.
 * @param {string} line
 * @returns {[string, ...Content[]]}
 */
function describe(line) {
  const [, name, ...rules] = line.split(' ');
  const own = rules.slice(0, rules.findIndex(it => it.startsWith('(')) >>> 0);
  /**
   * @param {RegExp} pattern
   * @param {string} everything
   * @param {string} words
   */
  const all = (pattern, everything, words) => {
    const found = own.filter(it => pattern.test(it));
    return found.join() === everything ? words : found.length ? mono(found.join(' ')) : dim(t('none'));
  };
  const login = own.includes('off')
    ? dim(t('disabled'))
    : own.includes('nopass')
      ? h('span', { class: 'red' }, t('no password'))
      : own.some(it => it.startsWith('#'))
        ? t('password')
        : t('certificate only');
  const selectors = rules.slice(own.length).join(' ');
  return [
    name,
    login,
    [all(/^[+-]/, '+@all', t('all')), selectors && h('div', {}, mono(selectors))],
    all(/^[~%]/, '~*', t('all')),
    all(/^&/, '&*', t('all')),
  ];
}

/** @param {string} [name] The user to change; none for a new one. */
function setUser(name) {
  const user = field(t('User'), { value: name, required: true, readonly: name != null });
  const rules = field(t('Rules to add, such as: on >password ~cache:* +@read'), { class: 'm', required: true });
  const note = name != null && h('p', {}, t('A change ends the console sessions of that user.'));
  return dialog('ACL SETUSER', [note, user, rules], t('Save'), async () => {
    // ACL SETUSER both creates and changes.
    const exists = plain((await ask(['ACL', 'LIST']))[0]).some(line => describe(line)[0] === user.input.value);
    if (exists && name == null) throw new Failure(t('A user with this name exists.'));
    if (!exists && name != null) throw new Failure(t('The user was deleted meanwhile.'));
    await ask(['ACL', 'SETUSER', user.input.value, ...split(rules.input.value)]);
  });
}

async function refusals() {
  const entries = plain((await ask(['ACL', 'LOG', 50]))[0]);
  if (!entries.length) return notice(t('Nobody was refused'));
  /** @type {Fields} */
  const reasons = { auth: t('login'), command: t('command'), key: t('key'), channel: t('channel') };
  return wide(
    t('Refusals'),
    [t('Time'), t('User'), t('Refused'), t('Client'), [t('Count'), 'num']],
    entries.map(it => [
      h('time', {}, date(S.now - it['age-seconds'])),
      shown(it.username),
      [reasons[it.reason] ?? it.reason, ' ', mono(shown(it.object))],
      dim(partsOf(it['client-info'], ' ').addr),
      number(it.count),
    ]),
  );
}

async function certificate() {
  const expiry = infoOf((await ask(['INFO', 'health']))[0]).certificate_expiry_time;
  if (!expiry) return h('p', { class: 'dim' }, t('This server has no TLS port.'));
  return h(
    'p',
    {},
    Number(expiry) > S.now
      ? t('The TLS certificate expires in {0}', duration(Number(expiry) - S.now))
      : t('The TLS certificate has expired'),
  );
}

export function access() {
  /** @param {boolean} isDone */
  const changed = isDone => (isDone ? users.reload() : undefined);
  /** @param {string} name */
  const remove = name =>
    dialog(t('Delete user {0}?', name), h('p', {}, t('Its connections are closed.')), t('Delete'), () =>
      ask(['ACL', 'DELUSER', name]),
    );
  /** @type {Region} */
  const users = region(async () =>
    wide(
      t('Users'),
      [t('User'), t('Login'), t('Commands'), t('Keys'), t('Channels'), ['', 'tools']],
      plain((await ask(['ACL', 'LIST']))[0])
        .slice(0, 500)
        .map(describe)
        .map(([name, ...rest]) => [
          h('b', {}, shown(name)),
          ...rest,
          [
            button(t('Edit'), () => setUser(name).then(changed), ''),
            name !== 'default' && button(t('Delete'), () => remove(name).then(changed), ''),
          ],
        ]),
    ),
  );
  return h(
    'div',
    { class: 'page' },
    heading(
      'h1',
      t('Users'),
      '',
      button(t('New user'), () => setUser().then(changed)),
    ),
    users,
    heading('h2', t('Refusals')),
    region(refusals, 10),
    heading('h2', t('Certificate')),
    region(certificate),
  );
}
