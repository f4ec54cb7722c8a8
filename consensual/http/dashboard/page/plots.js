// Two small plots: commands per second, and the time until an entry is committed.

import { setText } from './words.js';

const WIDTH = 240;
const HEIGHT = 60;
const SHORTEST = 30; // seconds that a plot shows at least
export const GAP = 10; // seconds without a point after which the curve is interrupted

const byId = (id) => document.getElementById(id);

// now: the time on the clock of the node, which has also dated the points.
export function drawPlots(recorded, now) {
  const isCurrent = recorded.length > 0 && now - recorded.at(-1)[0] <= GAP;
  const points = isCurrent ? recorded : [...recorded, [now, null, null]];
  const [end, rate, latency] = points.at(-1);
  const rates = points.map(([time, rate]) => [time - end, rate]);
  const latencies = points.map(([time, , latency]) => [time - end, latency]);
  drawPlot(byId('rate-plot'), rates);
  drawPlot(byId('latency-plot'), latencies);
  setText(byId('rate'), rate === null ? '–' : rate.toLocaleString('en', { maximumFractionDigits: 0 }));
  setText(byId('latency'), latency === null ? '–' : `${(latency * 1000).toFixed(1)} ms`);
}

// points: pairs of seconds before the last point, and a value or null.
function drawPlot(svg, points) {
  const { curve, area } = pathsOf(points, points[0]?.[0] ?? 0, Math.max(...points.map(([, value]) => value ?? 0)));
  svg.querySelector('.curve').setAttribute('d', curve);
  svg.querySelector('.area').setAttribute('d', area);
}

// start, peak: the earliest time, and the highest value, of all curves in the plot.
export function pathsOf(points, start, peak) {
  const duration = Math.max(SHORTEST, -start);
  const highest = Math.max(1e-9, peak) * 1.1;
  let curve = '';
  let area = '';
  let run = [];
  const finish = () => {
    if (run.length) {
      const line = run.map(([x, y]) => `${x.toFixed(1)} ${y.toFixed(1)}`).join('L');
      curve += `M${line}`;
      area += `M${run[0][0].toFixed(1)} ${HEIGHT}L${line}L${run.at(-1)[0].toFixed(1)} ${HEIGHT}z`;
    }
    run = [];
  };
  let last = null;
  for (const [time, value] of points) {
    if (value === null || (last !== null && time - last > GAP)) finish();
    if (value !== null) run.push([WIDTH * (1 + time / duration), HEIGHT * (1 - value / highest)]);
    last = time;
  }
  finish();
  return { curve, area };
}
