// Building blocks of pages. lit-html inserts every interpolated value as text.

import { ApiError } from "../api.js";
import { count, errorText, textOrJson, UNKNOWN, words } from "../format.js";
import { isCompound } from "../json.js";
import { href } from "../state.js";
import { html } from "../vendor.js";

/** @typedef {"good" | "warn" | "bad" | ""} Tone */

/** @type {[Tone, string[]][]} */
const STATE_TONES = [
  ["good", ["running", "enabled", "leader", "up", "single_active", "finished", "healthy", "completed", "done"]],
  [
    "warn",
    ["flow", "blocking", "starting", "disabled", "state_changing", "maintenance", "elected", "closing", "degraded"],
  ],
  ["good", ["following"]],
  ["warn", ["copying", "catching_up", "promoting", "yielding"]],
  ["bad", ["disconnected", "halted"]],
  ["bad", ["down", "nodedown", "noproc", "minority", "blocked", "blocked_on_version", "stopped", "crashed"]],
  ["bad", ["terminated", "error", "shutdown", "aborted", "interrupted", "unavailable", "failed", "timeout"]],
];

/** @type {(condition: unknown, view: View) => View} */
export const when = (condition, view) => (condition ? view : null);

/** @type {(title: string, subtitle?: View, ...actions: View[]) => View} */
export const heading = (title, subtitle, ...actions) =>
  html`<header class="row spread">
    <div>
      <h1>${title}</h1>
      <div class="muted subtitle">${subtitle}</div>
    </div>
    <div class="row">${actions}</div>
  </header>`;

/** @type {(title: string, body: View, ...actions: View[]) => View} */
export const card = (title, body, ...actions) =>
  html`<section class="card" aria-label=${title}>
    <header class="row spread">
      <h2>${title}</h2>
      <div class="row">${actions}</div>
    </header>
    ${body}
  </section>`;

/** @param {View} body */
export const panel = (body) => html`<div class="card">${body}</div>`;

/** @param {View[]} cards */
export const sideBySide = (...cards) => html`<div class="columns">${cards}</div>`;

/** The buttons whose actions are under way. @type {WeakSet<EventTarget>} */
const running = new WeakSet();

/** Runs an action, unless the click is the second of a double click or the action still runs. @type {(event: MouseEvent, action: () => unknown) => Promise<void>} */
const runOnce = async ({ detail, currentTarget: source }, action) => {
  if (detail > 1 || !source || running.has(source)) return;
  running.add(source);
  try {
    await action();
  } finally {
    running.delete(source);
  }
};

/** @type {(label: string, action: () => unknown, style?: "primary" | "danger") => View} */
export const button = (label, action, style) => {
  /** @param {MouseEvent} event */
  const clicked = (event) => runOnce(event, action);
  return html`<button type="button" class=${style ?? ""} @click=${clicked}>${label}</button>`;
};

/** Buttons that open from one. @type {(label: string, items: View) => View} */
export const menu = (label, items) =>
  html`<details class="chooser menu">
    <summary>${label}</summary>
    <div class="card">${items}</div>
  </details>`;

addEventListener("click", ({ target }) => {
  for (const open of document.querySelectorAll(".menu[open]"))
    if (target !== open.firstElementChild) open.removeAttribute("open");
});

/** @type {(label: string, tone?: Tone, title?: string) => View} */
export const badge = (label, tone, title) => html`<span class="badge ${tone}" title=${title ?? ""}>${label}</span>`;

/** @param {string | undefined} state */
export const stateBadge = (state) =>
  state ? badge(words(state), STATE_TONES.find(([, states]) => states.includes(state))?.[0]) : UNKNOWN;

/** @type {(tone: Tone, ...content: View[]) => View} */
export const notice = (tone, ...content) =>
  html`<p class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>${content}</p>`;

/** A part of a page whose failure leaves the rest standing. Users without access do not see it. @type {(name: string, view: Promise<View>) => Promise<View>} */
export const part = (name, view) =>
  view.catch((error) => when(!ApiError.is(error, 401), notice("warn", `${name} failed to load: ${errorText(error)}`)));

/** @param {View} text */
export const empty = (text) => html`<p class="empty">${text}</p>`;

/** @param {View} text */
export const note = (text) => when(text, html`<small>${text}</small>`);

/** @param {View} text */
export const code = (text) => html`<code>${text}</code>`;

/** @type {(label: View, ...segments: string[]) => View} */
export const link = (label, ...segments) => html`<a href=${href(...segments)}>${label}</a>`;

/** @type {(vhost: string, name: string) => View} */
export const queueLink = (vhost, name) => link(name, "queues", vhost, name);

/** @type {(vhost: string, name: string) => View} */
export const exchangeLink = (vhost, name) => link(name || "(default)", "exchanges", vhost, name || "amq.default");

/** @param {Record<string, View>} values */
const present = (values) => Object.entries(values).filter(([, value]) => (value ?? "") !== "");

/** Headline numbers. @param {Record<string, View>} values */
export const stats = (values) =>
  html`<dl class="stats">
    ${present(values).map(
      ([label, value]) =>
        html`<div class="card">
          <dt>${label}</dt>
          <dd>${value}</dd>
        </div>`,
    )}
  </dl>`;

/** Labelled values, without the absent ones. @param {Record<string, View>} values */
export const facts = (values) =>
  html`<dl class="facts">
    ${present(values).map(
      ([label, value]) =>
        html`<dt>${label}</dt>
          <dd>${value}</dd>`,
    )}
  </dl>`;

/** Arguments, headers or a policy definition. Nested tables are indented. @type {(table: Api.Table | undefined) => View} */
export const pairs = (table) => {
  const lines = Object.entries(table ?? {}).map(([key, value]) => {
    const nested = isCompound(value) && !Array.isArray(value) ? pairs(Object(value)) : null;
    return html`<code class="pair"><span>${key}:</span> ${nested ?? textOrJson(value)}</code>`;
  });
  return when(lines.length, html`<div>${lines}</div>`);
};

/** @type {(label: string, value: number, max: number, tone?: Tone) => View} */
export const bar = (label, value, max, tone) =>
  html`<progress aria-label=${label} class=${tone ?? ""} max=${max || 1} value=${value}></progress>`;

/** Each value's share of its limit, or else of their sum. @param {[label: string, value: number, limit?: number][]} values */
export function bars(values, format = count) {
  const total = values.reduce((sum, [, value]) => sum + value, 0);
  const rows = values.map(([label, value, limit]) => {
    const text = limit === undefined ? format(value) : `${format(value)} of ${format(limit)}`;
    return html`<span>${label}</span>${bar(label, value, limit ?? total)}<span class="numeric">${text}</span>`;
  });
  return html`<div class="bars">${rows}</div>`;
}

/** The settings that each badge stands for, by their keys in a policy. An argument has `x-` before its key. */
const SETTING_BADGES = {
  TTL: ["message-ttl", "max-age"],
  expires: ["expires"],
  "dead-letters": ["dead-letter-exchange"],
  limit: ["max-length", "max-length-bytes"],
  "delivery limit": ["delivery-limit"],
};
const ARGUMENTS_SHOWN_ELSEWHERE = ["queue-type", "atomic-commit", ...Object.values(SETTING_BADGES).flat()].map(
  (key) => `x-${key}`,
);

/** The argument outranks the policy, and other types of queue ignore both. @param {Api.Queue} queue */
export const hasAtomicCommit = ({ type, arguments: own, effective_policy_definition: policy }) =>
  type === "quorum" && (own?.["x-atomic-commit"] ?? policy?.["atomic-commit"]) === true;

/** Each badge's tooltip has the values, and where they come from. @param {Api.Queue | Api.Exchange} resource */
function settingBadges(resource) {
  const policy = "effective_policy_definition" in resource ? resource.effective_policy_definition : undefined;
  // A negative delivery limit turns the limit off.
  /** @type {(name: string, value: unknown) => string[]} */
  const line = (name, value) =>
    value === undefined || (typeof value === "number" && value < 0) ? [] : [`${name}: ${JSON.stringify(value)}`];

  return Object.entries(SETTING_BADGES).map(([label, keys]) => {
    const lines = keys.flatMap((key) => [
      ...line(`x-${key}`, resource.arguments?.[`x-${key}`]),
      ...line(`${key} (policy)`, policy?.[key]),
    ]);
    return when(lines.length, badge(label, "", lines.join("\n")));
  });
}

/** @param {Api.Queue | Api.Exchange} resource */
export function features(resource) {
  const names = Object.keys(resource.arguments ?? {}).filter((name) => !ARGUMENTS_SHOWN_ELSEWHERE.includes(name));
  return [
    badge(resource.durable ? "durable" : "transient"),
    when(resource.auto_delete, badge("auto-delete")),
    when("exclusive" in resource && resource.exclusive, badge("exclusive")),
    when(resource.internal, badge("internal")),
    settingBadges(resource),
    when("exclusive" in resource && hasAtomicCommit(resource), badge("atomic commit")),
    when(names.length, badge("arguments", "", names.join(", "))),
    when(resource.policy, badge(`policy: ${resource.policy}`)),
    when("protected_from_deletion" in resource && resource.protected_from_deletion, badge("protected", "good")),
  ];
}
