// Charts of the sample history in the API's `*_details` fields.

import { byteRate, bytes, count, rate } from "../format.js";
import { setPreference, stored } from "../state.js";
import { html } from "../vendor.js";
import { valueAt } from "./columns.js";
import { card, empty, note, when } from "./display.js";
import { picker } from "./fields.js";
import "./time-chart.js";

/** @typedef {import("./time-chart.js").Chart} Chart */

/** Seconds of history that nodes keep. */
const RETENTION = { cluster: 86400, vhost: 86400, queue: 3600, exchange: 3600, channel: 600, connection: 600 };
/** In seconds. The steps are those at which nodes keep samples. */
const RANGES = [
  { label: "Last minute", age: 60, step: 5 },
  { label: "Last 10 minutes", age: 600, step: 5 },
  { label: "Last hour", age: 3600, step: 60 },
  { label: "Last 8 hours", age: 28800, step: 600 },
  { label: "Last day", age: 86400, step: 1800 },
];
const COLORS = ["#14a38b", "#4c86f0", "#e0941b", "#a56be8", "#e5566a", "#7d8b99", "#7fa821", "#d660b4"];
const GAP = "A gap means that there are no samples. A node loses its samples when it stops.";
const INCOMPLETE = "The shaded period is incomplete: it lacks the samples of a node that has stopped since.";
const NO_SAMPLES = "No samples for this period.";

const DEPTHS = { messages_ready: "Ready", messages_unacknowledged: "Unacked" };
const BYTE_COUNTERS = { recv_oct: "From client", send_oct: "To client" };
const MESSAGE_COUNTERS = {
  publish: "Publish",
  deliver_get: "Deliver",
  ack: "Ack",
  confirm: "Confirm",
  redeliver: "Redeliver",
  get: "Get",
  return_unroutable: "Unroutable (returned)",
  drop_unroutable: "Unroutable (dropped)",
};
const ROUTING_COUNTERS = {
  publish_in: "In",
  publish_out: "Out",
  confirm: "Confirm",
  return_unroutable: MESSAGE_COUNTERS.return_unroutable,
  drop_unroutable: MESSAGE_COUNTERS.drop_unroutable,
};
const DISK_COUNTERS = { io_write_bytes: "Written", io_read_bytes: "Read" };
const CHURN_COUNTERS = {
  connection_created: "Connections opened",
  connection_closed: "Connections closed",
  channel_created: "Channels opened",
  channel_closed: "Channels closed",
  queue_created: "Queues created",
  queue_deleted: "Queues deleted",
};

/** A counter's increase per second. A counter that was reset gives zero. @param {Api.Sample[]} samples */
function perSecond(samples) {
  return samples.slice(1).map(({ sample, timestamp }, previous) => ({
    timestamp,
    sample: (Math.max(0, sample - samples[previous].sample) * 1000) / (timestamp - samples[previous].timestamp),
  }));
}

/** @typedef {{title: string, labels: Record<string, string>, format: (value: unknown) => string, counters: boolean}} Kind */

/** @satisfies {Record<string, Kind>} */
const KINDS = {
  depth: { title: "Queued messages", labels: DEPTHS, format: count, counters: false },
  stored: { title: "Stored messages", labels: { messages: "Messages" }, format: count, counters: false },
  rates: { title: "Message rates", labels: MESSAGE_COUNTERS, format: rate, counters: true },
  routing: { title: "Message rates", labels: ROUTING_COUNTERS, format: rate, counters: true },
  churn: { title: "Churn", labels: CHURN_COUNTERS, format: rate, counters: true },
  memory: { title: "Memory in use", labels: { mem_used: "Used" }, format: bytes, counters: false },
  space: { title: "Free disk space", labels: { disk_free: "Free" }, format: bytes, counters: false },
  disk: { title: "Disk traffic", labels: DISK_COUNTERS, format: byteRate, counters: true },
  traffic: { title: "Network traffic", labels: BYTE_COUNTERS, format: byteRate, counters: true },
};

/** Oldest first. The API leaves unknown samples out. @type {(source: unknown, field: string) => Api.Sample[]} */
const samplesOf = (source, field) =>
  /** @type {Api.Sample[]} */ (valueAt(source, `${field}_details.samples`) ?? []).toReversed();

/** Breaks a line where samples are missing. @type {(points: Api.Sample[], stepMs: number) => {timestamp: number, sample: number | null}[]} */
const withGaps = (points, stepMs) =>
  points.flatMap((point, index) => {
    const timestamp = point.timestamp - stepMs;
    return index && points[index - 1].timestamp < timestamp ? [{ timestamp, sample: null }, point] : [point];
  });

/** @type {(kind: Kind, source: unknown, stepMs: number, hasGap: boolean) => Chart["lines"]} */
const linesOf = ({ labels, counters }, source, stepMs, hasGap) =>
  Object.entries(labels).flatMap(([field, label], index) => {
    const samples = samplesOf(source, field);
    // An unused counter gets no line, except that the first one shows where a gap ends.
    const isUnused = counters && samples.every(({ sample }) => sample === 0);
    if (isUnused && !(hasGap && index === 0)) return [];

    const points = withGaps(counters ? perSecond(samples) : samples, stepMs);
    if (!points.length) return [];
    return {
      label,
      color: COLORS[index],
      times: points.map((point) => point.timestamp),
      values: points.map((point) => point.sample),
    };
  });

/** The charts of one object, over the chosen range or as much of it as nodes keep. */
export class Charts {
  #ranges;
  #range;
  /** Whether the charts add up many queues, so that the other nodes' samples are worth showing when one has lost its own. */
  #isSum;

  /** @param {keyof typeof RETENTION} subject */
  constructor(subject) {
    this.#isSum = subject === "cluster" || subject === "vhost";
    this.#ranges = RANGES.filter(({ age }) => age <= RETENTION[subject]);
    const chosen = Number(stored("range"));
    this.#range = this.#ranges.findLast(({ age }) => age <= chosen) ?? RANGES[0];
  }

  /** The query that requests the samples. */
  get query() {
    const { age, step } = this.#range;
    return {
      lengths_age: age,
      lengths_incr: step,
      msg_rates_age: age,
      msg_rates_incr: step,
      data_rates_age: age,
      data_rates_incr: step,
      node_stats_age: age,
      node_stats_incr: step,
      ...(this.#isSum ? { incomplete_samples: "true" } : {}),
    };
  }

  /**
   * @param {keyof typeof KINDS} kind
   * @param {object | undefined} source The object with the `*_details` fields.
   */
  card(kind, source) {
    const { title, labels, format } = KINDS[kind];
    const { age, step } = this.#range;
    const binary = format === bytes || format === byteRate;
    const samples = Object.keys(labels).map((field) => samplesOf(source, field));
    const hasGap = Math.max(...samples.map(({ length }) => length)) <= age / step;
    const incomplete = samples.flat().filter((sample) => sample.incomplete).map(({ timestamp }) => timestamp);
    /** @type {Chart} */
    const chart = {
      lines: linesOf(KINDS[kind], source, step * 1000, hasGap),
      format,
      binary,
      spanMs: (age - step) * 1000,
      shaded: incomplete.length ? [Math.min(...incomplete), Math.max(...incomplete) + step * 1000] : undefined,
    };
    const choices = picker(
      "Chart range",
      this.#ranges.map((range) => [String(range.age), range.label]),
      String(age),
      (chosen) => setPreference("range", chosen),
    );
    if (!chart.lines.length) return card(title, empty(hasGap ? NO_SAMPLES : "No activity in this period."), choices);
    const notes = [when(chart.shaded, note(INCOMPLETE)), when(hasGap, note(GAP))];
    return card(title, html`<time-chart .chart=${chart}></time-chart>${notes}`, choices);
  }
}
