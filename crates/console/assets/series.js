// The chart of a time series. The server reduces the samples to each column's minimum and maximum, so no peak is lost.

import { plain } from './api.js';
import { h, moment, region, zone } from './dom.js';
import { askDb, t } from './state.js';

const COLUMNS = 300;
const HEIGHT = 100;
// A chart reads every sample in its range, so it is drawn again less often than a value.
const REFRESH = 15;

/**
 * @param {string} tag
 * @param {Record<string, string>} attributes
 */
function svg(tag, attributes) {
  const element = document.createElementNS('http://www.w3.org/2000/svg', tag);
  Object.entries(attributes).forEach(([name, value]) => element.setAttribute(name, value));
  return element;
}

/**
 * @param {number[][]} lows The time and the minimum of each column.
 * @param {number[][]} highs
 * @param {number} from
 * @param {number} to
 */
function plot(lows, highs, from, to) {
  const values = [...lows, ...highs].map(([, value]) => value);
  const low = Math.min(...values);
  const high = Math.max(...values);
  /** @param {number} time */
  const x = time => (to > from ? (COLUMNS * (time - from)) / (to - from) : COLUMNS / 2);
  /** @param {number} value */
  const y = value => (high > low ? (HEIGHT * (high - value)) / (high - low) : HEIGHT / 2);
  const outline = [...highs, ...lows.toReversed()].map(([time, value]) => `${x(time)},${y(value)}`);
  const picture = svg('svg', {
    viewBox: `0 0 ${COLUMNS} ${HEIGHT}`,
    preserveAspectRatio: 'none',
    role: 'img',
    'aria-label': t('Values from {0} to {1}', low, high),
  });
  picture.append(svg('path', { d: `M${outline.join('L')}Z` }));
  /** @param {number} ms */
  const time = ms => h('span', {}, moment(ms)?.slice(0, 19) ?? String(ms));
  return h(
    'figure',
    { class: 'series' },
    h('span', {}, String(high)),
    picture,
    h('span', {}, String(low)),
    h('figcaption', {}, time(from), zone(), time(to)),
  );
}

/**
 * The chart, with a choice of the period before the newest sample.
 * @param {Uint8Array} key
 */
export function seriesChart(key) {
  let span = Infinity;
  /** @param {[number, string]} choice */
  function spanButton([ms, name]) {
    function onclick() {
      span = ms;
      element.reload();
    }
    return h('button', { id: `series-${ms}`, 'aria-pressed': String(span === ms), onclick }, name);
  }
  const element = region(async () => {
    const info = plain((await askDb(['TS.INFO', key]))[0]);
    const to = Number(info.lastTimestamp);
    const from = Math.max(Number(info.firstTimestamp), to - span);
    const bucket = BigInt(Math.max(1, Math.ceil((to - from) / COLUMNS)));
    /**
     * @param {string} by
     * @returns {['TS.RANGE', ...Command]}
     */
    const read = by => ['TS.RANGE', key, String(BigInt(from)), '+', 'ALIGN', '-', 'AGGREGATION', by, String(bucket)];
    const [lows, highs] = (await askDb(read('min'), read('max'))).map(rows =>
      rows.map(row => row.map(Number)).filter(([time, value]) => time <= to && Number.isFinite(value)),
    );
    /** @type {[number, string][]} */
    const spans = [
      [3600e3, t('1 h')],
      [86400e3, t('24 h')],
      [Infinity, t('all')],
    ];
    return [
      h('div', { class: 'seg', role: 'group', 'aria-label': t('Range') }, spans.map(spanButton)),
      highs.length > 0 && plot(lows, highs, from, to),
    ];
  }, REFRESH);
  return element;
}
