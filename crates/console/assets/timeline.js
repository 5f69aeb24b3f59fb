// The timeline and the lanes under it. All share one time axis and one cursor.

import { present } from './api.js';
import { $, big, clock, fill, h, micros, zone } from './dom.js';
import { S, say, t } from './state.js';

/** @type {Set<{ element: HTMLCanvasElement, draw: (pen: Pen) => void, wasShown?: boolean }>} */
const plots = new Set();
/** @type {Set<{ element: Element, read: (sample: Sample) => Content, wasShown?: boolean }>} */
const readouts = new Set();
/** @type {Sample} */
const IDLE = { time: 0, ms: 1000, slowest: 0, memory: 0, clients: 0, blocked: 0, lag: 0, buckets: [], busy: [] };
/** @type {Counter[]} */
const RATES = ['commands', 'writes', 'hits', 'misses', 'netIn', 'netOut', 'evicted', 'errors'];
const LEVELS = /** @type {const} */ (['slowest', 'memory', 'clients', 'blocked', 'lag']);

/** The spans of a young server, in seconds. The axis grows in these steps, so that it does not move all the time. */
const SHORT_SPANS = [60, 120, 300, 600, 1800, 7200, 21600, 43200];

/** The seconds in view: the chosen span, or less while the server has no history that long. */
function shownSpan() {
  const uptime = Number(S.info.uptime_in_seconds ?? Infinity);
  return Math.min(S.span, SHORT_SPANS.find(it => it >= uptime) ?? Infinity);
}

export const range = () => [S.now - shownSpan(), S.now];

/** @param {string} name */
export const colour = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

// The seconds of one sample that suit the span.
export const step = () => (shownSpan() <= 900 ? 1 : shownSpan() <= 10800 ? 10 : 60);

/**
 * A row of RECORDER SAMPLES as an object. Its counts stay counts; `rate` divides them.
 * @param {SampleRow} reply
 * @returns {Sample}
 */
export function sampleOf([time, ms, slowest, memory, clients, blocked, lag, ...rest]) {
  const counts = Object.fromEntries(RATES.map((name, at) => [name, rest[at]]));
  return { time, ms, slowest, memory, clients, blocked, lag, ...counts, buckets: rest[8], busy: rest[9] };
}

/**
 * @param {Sample} sample
 * @param {Counter} name
 */
export const rate = (sample, name) => ((sample[name] ?? 0) * 1000) / sample.ms;

/**
 * Adds counts, and keeps the highest of each level.
 * @param {Sample} a
 * @param {Sample} b
 * @returns {Sample}
 */
function sum(a, b) {
  /**
   * @param {number[]} x
   * @param {number[]} y
   */
  const add = (x, y) => Array.from({ length: Math.max(x.length, y.length) }, (_, at) => (x[at] ?? 0) + (y[at] ?? 0));
  const out = { ...b, ms: a.ms + b.ms, buckets: add(a.buckets, b.buckets), busy: add(a.busy, b.busy) };
  for (const name of RATES) out[name] = (a[name] ?? 0) + (b[name] ?? 0);
  for (const name of LEVELS) out[name] = Math.max(a[name], b[name]);
  return out;
}

/**
 * The latency that this share of the commands stays below, in microseconds. Bucket i ends at 2^i.
 * @param {Sample} sample
 * @param {number} share
 */
export function quantile({ buckets, slowest }, share) {
  let rank = share * buckets.reduce((a, b) => a + b, 0);
  for (const [at, count] of buckets.entries()) {
    if (count > 0 && rank <= count) return Math.min(slowest, 2 ** (at - 1) * (1 + rank / count));
    rank -= count;
  }
  return 0;
}

// The sample for the numbers beside the lanes: the selection's sum, the cursor's, or the newest.
function current() {
  const { selection, cursor } = S;
  const selected = selection ? S.samples.filter(it => it.time > selection[0] && it.time <= selection[1]) : [];
  if (selected.length) return selected.reduce(sum);
  if (cursor == null) return S.samples.at(-1) ?? IDLE;
  return S.samples.find(it => it.time >= cursor && it.time - it.ms / 1000 - 1 <= cursor) ?? IDLE;
}

/** @type {{ of?: Sample[], byKey: Record<string, Sample[]> }} */
let merged = { byKey: {} };

/**
 * The samples in view, summed so that each takes at least `pixels`. No peak is skipped.
 * @param {number} width
 * @param {number} pixels
 * @returns {Sample[]}
 */
export function series(width, pixels = 2) {
  const key = `${width} ${pixels} ${shownSpan()}`;
  if (merged.of !== S.samples) merged = { of: S.samples, byKey: {} };
  if (merged.byKey[key]) return merged.byKey[key];
  const seconds = (shownSpan() * pixels) / width;
  /** @type {Map<number, Sample>} */
  const columns = new Map();
  for (const sample of S.samples) {
    const at = Math.floor(sample.time / seconds);
    columns.set(at, columns.has(at) ? sum(present(columns.get(at)), sample) : sample);
  }
  return (merged.byKey[key] = [...columns.values()]);
}

/**
 * A canvas that `draw(pen)` paints. The pen has the context, the size, and `x` for a time.
 * @param {(pen: Pen) => void} draw
 * @param {Props} props
 */
export function canvas(draw, props = { 'aria-hidden': true }) {
  const element = h('canvas', props);
  plots.add({ element, draw });
  return element;
}

/**
 * @param {(pen: Pen) => void} draw
 * @param {number} [height]
 * @param {Props} props
 */
export const lane = (draw, height, props = {}) =>
  h(
    'div',
    { class: 'plot', css: height ? { '--h': `${height}px`, '--hp': `${height}px` } : {}, ...props },
    canvas(draw),
  );

/**
 * A text that follows the cursor.
 * @param {(sample: Sample) => Content} read
 */
export function readout(read) {
  const element = h('span');
  readouts.add({ element, read });
  return element;
}

/**
 * @param {string} name
 * @param {Content} [value]
 * @param {Content} [small]
 */
export const label = (name, value, small) =>
  h(
    'div',
    { class: 'lab' },
    h('span', { class: 'n' }, name),
    value && h('span', { class: 'v' }, value),
    small && h('div', { class: 's' }, small),
  );

export function paint() {
  const [from, to] = range();
  for (const plot of plots) {
    const { element, draw } = plot;
    if (!element.isConnected && plot.wasShown) plots.delete(plot);
    const width = element.clientWidth;
    const height = element.clientHeight;
    const ratio = devicePixelRatio || 1;
    plot.wasShown = true;
    if (!width) continue;
    Object.assign(element, { width: Math.round(width * ratio), height: Math.round(height * ratio) });
    const g = present(element.getContext('2d'));
    g.scale(ratio, ratio);
    draw({ g, width, height, x: time => ((time - from) / (to - from)) * width });
  }
  moveCursor(S.cursor);
}

/**
 * @param {CanvasRenderingContext2D} g
 * @param {number[][]} points
 */
function path(g, points) {
  g.beginPath();
  points.forEach(([x, y]) => g.lineTo(x, y));
}

/**
 * @param {Pen} pen
 * @param {number[][]} points
 * @param {string} name
 */
function area({ g, height }, points, name) {
  if (!points.length) return;
  path(g, [[points[0][0], height], ...points, [present(points.at(-1))[0], height]]);
  g.fillStyle = colour(name);
  g.fill();
}

/**
 * @param {Pen} pen
 * @param {number[][]} points
 * @param {string} name
 */
export function line({ g }, points, name) {
  path(g, points);
  Object.assign(g, { strokeStyle: colour(name), lineWidth: 1.3, lineJoin: 'round' });
  g.stroke();
}

/**
 * A label within a lane. It stands at the left by default, so that it hides no new data.
 * @param {Pen} pen
 * @param {string} words
 * @param {number} y
 * @param {number} x
 * @param {'left' | 'right'} align
 */
export function note({ g }, words, y, x = 6, align = 'left') {
  Object.assign(g, {
    font: '11px "Ochre Sans",sans-serif',
    textAlign: align,
    fillStyle: colour('sheet'),
    globalAlpha: 0.8,
  });
  const width = g.measureText(words).width;
  g.fillRect(align === 'right' ? x - width - 2 : x - 2, y - 9, width + 4, 12);
  Object.assign(g, { globalAlpha: 1, fillStyle: colour('ink2') });
  g.fillText(words, x, y);
}

/**
 * A mark for an event. One that needs action is a red diamond.
 * @param {Pen} pen
 * @param {number} x
 * @param {number} y
 * @param {boolean} isUrgent
 */
export function mark({ g }, x, y, isUrgent) {
  g.save();
  g.translate(x, y);
  g.rotate(isUrgent ? Math.PI / 4 : 0);
  g.fillStyle = colour(isUrgent ? 'red' : 'ink');
  g.fillRect(-4, -4, 8, 8);
  g.restore();
}

/**
 * Draws values as areas, the largest first. `limit` is a dashed line with its label.
 * @param {((sample: Sample) => number)[]} values
 * @param {(top: number) => string} words
 * @param {[number, string] | false} limit
 * @returns {(pen: Pen) => void}
 */
export const chart =
  (values, words, limit = false) =>
  pen => {
    const data = series(pen.width);
    const top = Math.max(0, ...data.map(values[0]));
    /** @param {number} value */
    const y = value =>
      pen.height - (value / (Math.max(top * 1.25, limit ? limit[0] * 1.09 : 0) || 1)) * (pen.height - 1) - 1;
    values.forEach((value, at) => {
      const points = data.map(it => [pen.x(it.time), y(value(it))]);
      area(pen, points, ['fill', 'coolfill'][at]);
      line(pen, points, ['trace', 'cool'][at]);
    });
    if (!limit) return note(pen, words(top), 12);
    pen.g.setLineDash([5, 4]);
    line(
      pen,
      [
        [0, y(limit[0])],
        [pen.width, y(limit[0])],
      ],
      'red',
    );
    pen.g.setLineDash([]);
    note(pen, limit[1], y(limit[0]) + 13);
  };

/**
 * The height of a latency, on a scale from half a microsecond to two seconds.
 * @param {number} us
 * @param {number} height
 */
export const latencyY = (us, height) => height - (Math.min(22, Math.log2(Math.max(us, 0.5)) + 1) / 22) * height;

/**
 * @param {Pen} pen
 * @param {number[]} marks
 */
export function latencyScale(pen, marks) {
  for (const us of marks) note(pen, micros(us).replace('.0', ''), Math.max(10, latencyY(us, pen.height) + 3));
}

/** @param {Pen} pen */
function layers(pen) {
  const { g, width, height, x } = pen;
  const data = series(width);
  for (const [name, share] of Object.entries({ l4: 1, l3: 0.99, l2: 0.9, l1: 0.5 })) {
    area(
      pen,
      data.map(it => [x(it.time), latencyY(share === 1 ? it.slowest : quantile(it, share), height)]),
      name,
    );
  }
  if (height > 50) latencyScale(pen, [10, 1000, 100000]);
  let free = 0;
  // Deletions are drawn last, so that no save hides one.
  const events = S.events.filter(it => it.time > range()[0]).reverse();
  for (const event of events.filter(it => it.kind !== 'deletion')) mark(pen, x(event.time), 5, false);
  for (const event of events.filter(it => it.kind === 'deletion' && !it.text[1].startsWith('Recovery'))) {
    const at = x(event.time);
    mark(pen, at, 6, true);
    g.fillStyle = colour('red');
    g.fillRect(at - 0.5, 0, 1, height);
    if (height > 50 && at > free + 70) note(pen, event.text[0].split(' ')[0], 11, at - 9, 'right');
    free = at;
  }
}

/**
 * Drops the cursor and the selection.
 * @param {() => void} changed
 */
function goLive(changed) {
  S.selection = null;
  S.cursor = null;
  changed();
}

/**
 * The plot of the strip, on which the pointer and the keys move the cursor and select a period.
 * @param {() => void} changed
 */
function slider(changed) {
  const plot = lane(layers, 0, {
    id: 'line',
    role: 'slider',
    tabindex: 0,
    'aria-valuemin': 0,
    'aria-valuemax': 100,
    'aria-valuenow': 100,
    'aria-label': t('Timeline. Arrow keys move the cursor; hold Shift to select a period.'),
  });
  /**
   * @param {number} a
   * @param {number} b
   */
  const select = (a, b) => (S.selection = [Math.min(a, b), Math.max(a, b)]);
  /** @param {number} time */
  const within = time => Math.min(S.now, Math.max(range()[0], time));
  /** @param {PointerEvent} event */
  const timeOf = event =>
    within(range()[0] + ((event.clientX - plot.getBoundingClientRect().left) / plot.clientWidth) * shownSpan());

  /** @type {?number} */
  let anchor = null;
  plot.onpointerdown = event => {
    anchor = timeOf(event);
    S.selection = null;
    plot.setPointerCapture(event.pointerId);
  };
  plot.onpointermove = event => {
    if (anchor != null && Math.abs(timeOf(event) - anchor) > shownSpan() / 150) select(anchor, timeOf(event));
    moveCursor(timeOf(event));
  };
  plot.onpointerup = plot.onpointercancel = () => {
    anchor = null;
    changed();
  };
  plot.onpointerleave = () => anchor == null && moveCursor(null);
  plot.onkeydown = event => {
    if (event.key === 'Escape') return goLive(changed);
    const steps = { ArrowLeft: -1, ArrowRight: 1, PageUp: -10, PageDown: 10 }[event.key];
    if (!steps) return;
    event.preventDefault();
    const before = S.cursor ?? S.now;
    const start = S.selection?.find(end => end !== before) ?? before;
    S.cursor = within(before + (steps * shownSpan()) / 180);
    if (event.shiftKey) {
      select(start, S.cursor);
      changed();
    } else {
      moveCursor(S.cursor);
    }
  };
  return plot;
}

/**
 * Draws the strip. `changed` runs when the span or the selection has changed.
 * @param {boolean} isThin
 * @param {() => void} changed
 */
export function strip(isThin, changed) {
  /** @type {[number, string][]} */
  const spans = [
    [900, t('15 m')],
    [3600, t('1 h')],
    [86400, t('24 h')],
    [172800, t('2 d')],
  ];
  /** @param {[number, string]} entry */
  const spanButton = ([span, name]) =>
    h(
      'button',
      {
        id: `span-${span}`,
        'aria-pressed': String(S.span === span),
        onclick() {
          Object.assign(S, { span, samples: [] });
          goLive(changed);
        },
      },
      name,
    );
  const key = [
    ['p50', 'l1'],
    ['p90', 'l2'],
    ['p99', 'l3'],
    [t('max'), 'l4'],
  ];
  Object.assign($('#strip'), { className: `strip${isThin ? ' thin' : ''}`, ariaLabel: t('Timeline') });
  fill(
    $('#strip'),
    h(
      'div',
      { class: 'rec' },
      label(
        t('p99 latency'),
        readout(it => micros(quantile(it, 0.99))),
        !isThin && readout(it => t('max {0}', micros(it.slowest))),
      ),
      slider(changed),
      h(
        'div',
        { class: 'when' },
        h('div', { class: 'seg', role: 'group', 'aria-label': t('Range') }, spans.map(spanButton)),
        h('button', { class: 'live', id: 'live', onclick: () => goLive(changed) }),
        h(
          'div',
          { class: 'key' },
          key.map(([name, it]) => h('span', { css: { '--c': `var(--${it})` } }, name)),
        ),
      ),
      h('div', { class: 'axis', id: 'axis' }),
    ),
  );
}

/**
 * Puts the cursor at a time, or with null at the present, and updates every number.
 * @param {?number} time
 */
function moveCursor(time) {
  S.cursor = time;
  const plot = document.getElementById('line');
  if (!plot) return;
  const [from, to] = range();
  const width = plot.clientWidth;
  const style = document.body.style;
  /** @param {number} it */
  const x = it => ((it - from) / (to - from)) * width;
  style.setProperty('--cx', time == null ? '-9px' : `${x(time)}px`);
  style.setProperty('--s0', `${S.selection ? x(S.selection[0]) : 0}px`);
  style.setProperty('--sw', `${S.selection ? x(S.selection[1]) - x(S.selection[0]) : 0}px`);
  const gaps = [15, 30, 60, 120, 300, 600, 900, 3600, 7200, 14400, 21600, 43200];
  const gap = gaps.find(it => (it / shownSpan()) * width >= 70) ?? 86400;
  const ticks = [];
  for (let at = Math.ceil(from / gap) * gap; at < to; at += gap) {
    if (x(at) > 18 && x(at) < width - 18) ticks.push(h('span', { css: { left: `${x(at)}px` } }, clock(at, gap < 60)));
  }
  /**
   * @param {number} at
   * @param {number} shift
   */
  const flag = (at, shift) =>
    h(
      'b',
      { css: { left: `${Math.min(width - 32 - Math.max(0, -2 * shift), Math.max(32, x(at) + shift))}px` } },
      clock(at),
    );
  fill(
    $('#axis'),
    ticks,
    S.selection ? [flag(S.selection[0], -31), flag(S.selection[1], 31)] : time != null && flag(time, 0),
  );
  const sample = current();
  plot.setAttribute('aria-valuenow', String(Math.round((100 * x(time ?? to)) / width) || 0));
  plot.setAttribute(
    'aria-valuetext',
    `${clock(time ?? to)}, p99 ${micros(quantile(sample, 0.99))}, ${big(rate(sample, 'commands'))}/s`,
  );
  const near = time != null && S.events.find(it => Math.abs(x(it.time) - x(time)) < 5);
  plot.title = near ? say(near.text) : '';
  const isLive = time == null && !S.selection;
  $('#live').className = isLive ? 'live' : 'live off';
  $('#live').textContent = isLive ? `${S.isLost ? '' : t('Live')} ${clock(S.now)} ${zone()}` : t('Back to live');
  for (const it of readouts) {
    if (!it.element.isConnected && it.wasShown) readouts.delete(it);
    it.wasShown = true;
    fill(it.element, sample === IDLE ? '-' : it.read(sample));
  }
}
