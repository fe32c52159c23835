// Charts of the sample history in the API's `*_details` fields.

import { byteRate, compact, count, rate } from "../format.js";
import { setPreference, stored } from "../state.js";
import { html } from "../vendor.js";
import { valueAt } from "./columns.js";
import { card, empty } from "./display.js";
import { picker } from "./fields.js";
import "./time-chart.js";

/** In seconds. The steps are those at which nodes keep samples. */
const RANGES = [
  { label: "Last minute", age: 60, step: 5 },
  { label: "Last 10 minutes", age: 600, step: 5 },
  { label: "Last hour", age: 3600, step: 60 },
  { label: "Last 8 hours", age: 28800, step: 600 },
  { label: "Last day", age: 86400, step: 1800 },
];
const COLORS = ["#14a38b", "#4c86f0", "#e0941b", "#a56be8", "#e5566a", "#7d8b99", "#7fa821", "#d660b4"];

const MESSAGE_COUNTERS = {
  publish: "Publish",
  deliver_get: "Deliver",
  ack: "Ack",
  confirm: "Confirm",
  redeliver: "Redeliver",
  get: "Get",
  return_unroutable: "Unroutable (returned)",
  drop_unroutable: "Unroutable (dropped)",
  publish_in: "In",
  publish_out: "Out",
};
const CHURN_COUNTERS = {
  connection_created: "Connections opened",
  connection_closed: "Connections closed",
  channel_created: "Channels opened",
  channel_closed: "Channels closed",
  queue_created: "Queues created",
  queue_deleted: "Queues deleted",
};

const range = () => RANGES.find(({ label }) => label === stored("range")) ?? RANGES[0];

/** The query that requests samples for the chosen range. @param {("lengths" | "msg_rates" | "data_rates")[]} kinds */
export function samplesOf(...kinds) {
  const { age, step } = range();
  return Object.fromEntries(
    kinds.flatMap((kind) => [
      [`${kind}_age`, age],
      [`${kind}_incr`, step],
    ]),
  );
}

/** A counter's increase per second. A counter that was reset gives zero. @param {Api.Sample[]} samples */
function perSecond(samples) {
  if (samples.every(({ sample }) => sample === 0)) return [];
  return samples.slice(1).map(({ sample, timestamp }, previous) => ({
    timestamp,
    sample: (Math.max(0, sample - samples[previous].sample) * 1000) / (timestamp - samples[previous].timestamp),
  }));
}

/**
 * @param {string} title
 * @param {Record<string, string>} labels By field name.
 * @param {(value: unknown) => string} format
 * @param {(samples: Api.Sample[]) => Api.Sample[]} transform
 * @returns {(source: object | undefined) => View}
 */
const chartCard = (title, labels, format, transform) => (source) => {
  const lines = Object.entries(labels).flatMap(([field, label], index) => {
    const newestFirst = /** @type {Api.Sample[]} */ (valueAt(source, `${field}_details.samples`) ?? []);
    const points = transform(newestFirst.toReversed());
    if (!points.length) return [];
    return {
      label,
      color: COLORS[index % COLORS.length],
      times: points.map((point) => point.timestamp),
      values: points.map((point) => point.sample),
    };
  });
  /** @type {import("./time-chart.js").Chart} */
  const chart = { lines, format, tick: compact, spanMs: (range().age - range().step) * 1000 };
  const choices = RANGES.map(({ label }) => label);
  return card(
    title,
    lines.length ? html`<time-chart .chart=${chart}></time-chart>` : empty("No activity in this period."),
    picker("Chart range", choices, range().label, (label) => setPreference("range", label)),
  );
};

export const depthChart = chartCard(
  "Queued messages",
  { messages_ready: "Ready", messages_unacknowledged: "Unacked" },
  count,
  (samples) => samples,
);
export const rateChart = chartCard("Message rates", MESSAGE_COUNTERS, rate, perSecond);
export const churnChart = chartCard("Churn", CHURN_COUNTERS, rate, perSecond);
export const trafficChart = chartCard(
  "Network traffic",
  { recv_oct: "From client", send_oct: "To client" },
  byteRate,
  perSecond,
);
