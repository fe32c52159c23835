// <time-chart>: a uPlot line chart that follows its element's width and the theme.

import { bytes, compact, dateTime } from "../format.js";
import { uPlot } from "../vendor.js";

/**
 * @typedef {object} Chart
 * @property {{label: string, color: string, times: number[], values: (number | null)[]}[]} lines Times ascend, in milliseconds. Null is a gap.
 * @property {number} spanMs
 * @property {(value: unknown) => string} format For the legend.
 * @property {boolean} binary Whether the vertical axis counts bytes.
 * @property {[number, number]} [shaded] The start and end of a period whose values are incomplete.
 */

const HEIGHT = 180;
const MINUTE_MS = 60_000;
const POWERS_OF_TWO = Array.from({ length: 53 }, (_, power) => 2 ** power);

/** @type {(time: number, step: number) => string} */
const clock = (time, step) =>
  new Date(time).toLocaleTimeString("en-GB", { timeStyle: step < MINUTE_MS ? "medium" : "short" });

class TimeChart extends HTMLElement {
  /** @type {uPlot | undefined} */
  #plot;
  /** @type {Chart | undefined} */
  #chart;
  /** What the plot was configured for. While it is unchanged, only the data is replaced. */
  #layout = "";
  #resizes = new ResizeObserver(() => this.#plot?.setSize({ width: this.clientWidth, height: HEIGHT }));

  /** @param {Chart} chart */
  set chart(chart) {
    this.#chart = chart;
    this.#draw();
  }

  connectedCallback() {
    this.#resizes.observe(this);
    this.#draw();
  }

  disconnectedCallback() {
    this.#resizes.disconnect();
    this.#plot?.destroy();
    this.#plot = undefined;
  }

  #draw() {
    if (!this.#chart || !this.isConnected) return;
    const { lines, spanMs } = this.#chart;
    const data = uPlot.join(lines.map(({ times, values }) => [times, values]));
    const layout = [spanMs, ...lines.map(({ label }) => label)].join();
    if (this.#plot && layout === this.#layout) return this.#plot.setData(data);
    this.#plot?.destroy();
    this.#layout = layout;
    this.#plot = new uPlot(this.#options(this.#chart), data, this);
  }

  /** @param {uPlot} plot */
  #shade(plot) {
    if (!this.#chart?.shaded) return;
    const { left, top, width, height } = plot.bbox;
    const [start, end] = this.#chart.shaded.map((time) => Math.min(left + width, Math.max(left, plot.valToPos(time, "x", true))));
    plot.ctx.save();
    plot.ctx.fillStyle = "#8883";
    plot.ctx.fillRect(start, top, end - start, height);
    plot.ctx.restore();
  }

  /**
   * @param {Chart} chart
   * @returns {uPlot.Options}
   */
  #options({ lines, spanMs, format, binary }) {
    const style = getComputedStyle(this);
    const axis = { stroke: () => style.color, font: `11px ${style.fontFamily}`, ticks: { show: false } };
    /** @type {uPlot.Series[]} */
    const series = lines.map(({ label, color }, position) => ({
      label,
      stroke: color,
      // Later lines often coincide with the first two, as confirms do with publishes.
      ...(position < 2 ? { fill: `${color}14` } : { dash: [4, 8] }),
      width: 2,
      points: { show: false },
      // Without a cursor the legend shows the newest value.
      value: (plot, value, line, index) => format(index === null ? plot.data[line].at(-1) : value),
    }));
    return {
      width: this.clientWidth,
      height: HEIGHT,
      ms: 1,
      series: [{}, ...series],
      cursor: { y: false, drag: { x: false } },
      legend: { markers: { fill: (_, line) => lines[line - 1].color } },
      hooks: {
        setCursor: [(plot) => (this.title = dateTime(plot.data[0][plot.cursor.idx ?? -1]))],
        drawClear: [(plot) => this.#shade(plot)],
      },
      scales: {
        x: { range: ({ data: [times] }) => [times[times.length - 1] - spanMs, times[times.length - 1]] },
        y: { range: (_plot, _min, max) => [0, Math.max(4, max * 1.1)] },
      },
      axes: [
        {
          ...axis,
          size: 26,
          space: 80,
          grid: { show: false },
          values: (_plot, times, _axis, _space, step) => times.map((time) => clock(time, step)),
        },
        {
          ...axis,
          ...(binary ? { size: 58, space: 24, incrs: POWERS_OF_TWO } : { size: 44 }),
          grid: { stroke: "#8884", width: 1 },
          values: (_, values) => values.map(binary ? bytes : compact),
        },
      ],
    };
  }
}

customElements.define("time-chart", TimeChart);
