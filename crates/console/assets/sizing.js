// The hit ratio at other sizes of the cache, and what compression saves.

import { ask, infoOf, partsOf } from './api.js';
import { h, notice, number, size, table } from './dom.js';
import { t } from './state.js';

/**
 * @param {string} tag
 * @param {Record<string, string | number>} attributes
 * @param {...(Node | string)} children
 */
function svg(tag, attributes, ...children) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, String(value)));
  element.append(...children);
  return element;
}

/** @param {Fields} info */
function curve(info) {
  if (info.curve_status === 'no-eviction') return notice(t('The curve needs a primary that evicts at maxmemory'));
  if (info.curve_status === 'too-few-keys') return notice(t('The cache holds too few keys for a prediction'));
  if (info.curve_status !== 'ok') return notice(t('Too little traffic for a prediction'));

  // The larger sizes appear later.
  const rows = [25, 50, 100, 200, 400].map(percent => info[`curve_${percent}`]);
  const points = rows.filter(Boolean).map(row => partsOf(row));
  const sizes = points.map(it => size(Number(it.maxmemory)));
  const lines = ['hit_ratio', 'adaptive_hit_ratio'].map(name => points.map(it => 100 * Number(it[name])));
  const low = Math.min(95, 5 * Math.floor(Math.min(...lines.flat()) / 5));
  /** @param {number} at */
  const x = at => 55 + 78 * at;
  /** @param {number} percent */
  const y = percent => 10 + (110 * (100 - percent)) / (100 - low);

  return [
    svg(
      'svg',
      { class: 'curve', viewBox: '0 0 400 145', 'aria-hidden': 'true' },
      svg('path', { d: `M45 10H380M45 120H380M${x(2)} 10V120` }),
      ...[low, 100].map(percent => svg('text', { x: 20, y: y(percent) + 4 }, `${percent} %`)),
      ...sizes.map((label, at) => svg('text', { x: x(at), y: 138 }, label)),
      ...lines.map(line => svg('polyline', { points: line.map((it, at) => [x(at), y(it)]).join(' ') })),
    ),
    table(
      ['maxmemory', [t('Hit ratio'), 'num'], [t('Adaptive (dashed)'), 'num']],
      sizes.map((label, at) => [
        at === 2 ? t('{0} (now)', label) : label,
        ...lines.map(line => `${number(line[at], 1)} %`),
      ]),
    ),
  ];
}

/**
 * What compression would save, and the hits that a cache would gain by it.
 * @param {Fields} info
 */
function advice(info) {
  const saving = t('value-compression would save about {0}.', size(Number(info.compression_would_save)));
  if (!info.compression_would_hit) return saving;

  const holds = Number(info.compression_would_hold);
  const hits = number(100 * Number(info.compression_would_hit), 1);
  const largest = info.curve_400 ?? info.curve_200 ?? info.curve_100;
  const gain =
    holds > Number(partsOf(largest).maxmemory)
      ? t('The cache would then hit at least {0} % of the reads, like one of {1}.', hits, size(holds))
      : t('The cache would then hit about {0} % of the reads, like one of {1}.', hits, size(holds));
  return `${saving} ${gain}`;
}

export async function sizing() {
  const info = infoOf((await ask(['INFO', 'cache']))[0]);
  const [raw, stored, saving] = [info.compressed_raw_bytes, info.compressed_bytes, info.compression_would_save].map(
    Number,
  );
  return [
    curve(info),
    raw > 0 && h('p', { class: 'well' }, t('Values of {0} are compressed to {1}.', size(raw), size(stored))),
    saving > 0 && h('p', { class: 'well' }, advice(info)),
  ];
}
