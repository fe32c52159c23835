// Reads what a purge or a deletion would take with it.

import { find, get, path } from "../api.js";
import { exchangeLink, link, note, notice, queueLink, when } from "../components/display.js";
import { count, counted } from "../format.js";
import { html } from "../vendor.js";

const DEPENDENTS_SHOWN = 20;
const COUNTS = "messages,messages_ready,messages_delayed,messages_dlx,consumers,message_bytes";

/** @type {Effect} */
const UNANSWERED = {
  view: notice("bad", "The queue does not answer, so it may have any number of messages."),
  risks: ["unanswered"],
};

/** @type {Record<Api.Dependent["uses_as"], string>} */
const USES = {
  source: "consumes from it",
  destination: "publishes to it",
  dead_letter_route: "can send its dead letters here",
  alternate_exchange: "has it as its alternate exchange",
};

/** @type {(...effects: Effect[]) => Effect} */
const combined = (...effects) => ({
  view: effects.map(({ view }) => view),
  loss: effects.reduce((sum, { loss = 0 }) => sum + loss, 0),
  risks: effects.flatMap(({ risks = [] }) => risks),
});

/** @param {string} text @returns {Effect} */
const statement = (text) => ({ view: html`<p>${text}</p>` });

/** Describes a queue by its present counts. @type {(queue: Api.Named, describe: (counts: Api.Queue) => Effect) => Promise<Effect>} */
export const assessCounts = async ({ vhost, name }, describe) => {
  /** @type {Api.Queue} */
  const counts = await get(path`queues/${vhost}/${name}`, { columns: COUNTS });
  return counts.messages === undefined ? UNANSWERED : describe(counts);
};

/** @param {Api.Dependent} dependent */
function dependentItem({ kind, vhost, name, uses_as: use }) {
  if (name === null) return html`<li>A shovel ${USES[use]}.</li>`;
  const subject = kind === "shovel" ? link(name, "shovels") : (kind === "queue" ? queueLink : exchangeLink)(vhost ?? "", name);
  return html`<li>The ${kind} ${subject} ${USES[use]}.</li>`;
}

/** @param {string} resource A queue or an exchange. @returns {Promise<Effect>} */
async function assessDependents(resource) {
  /** @type {Api.Page<Api.Dependent> | null} */
  const page = await find(`${resource}/dependents?page=1&page_size=${DEPENDENTS_SHOWN}`);
  // Behind a load balancer, a node of the previous release may get the request.
  if (!page) return { view: note("This node cannot list the shovels and dead-letter routes that use it.") };

  const { items, filtered_count: total } = page;
  const view = html`${notice("warn", "It is in use:")}
    <ul aria-label="Dependents">
      ${items.map(dependentItem)}
    </ul>
    ${note(when(total > items.length, `and ${count(total - items.length)} more`))}`;
  return { view: when(total, view), risks: items.map((item) => JSON.stringify(item)) };
}

/** @param {Api.Named} queue */
export const assessPurge = (queue) =>
  assessCounts(queue, ({ messages_ready: ready = 0, messages_delayed: delayed = 0, messages_dlx: dead = 0 }) => ({
    view: html`<p>
        This discards ${counted(ready, "ready message")}${when(delayed, ` and ${counted(delayed, "delayed message")}`)}.
      </p>
      ${note(when(dead, `With both at-least-once and reject-publish, it also discards ${counted(dead, "waiting dead letter")}.`))}`,
    loss: ready + delayed + dead,
  }));

/** @param {Api.Named} queue */
export async function assessQueueDeletion(queue) {
  const contents = assessCounts(queue, ({ messages = 0, consumers = 0 }) => ({
    view: html`<p>It has ${counted(messages, "message")} and ${counted(consumers, "consumer")}.</p>`,
    loss: messages,
  }));
  const dependents = assessDependents(path`queues/${queue.vhost}/${queue.name}`);
  return combined(statement("Its bindings and messages are deleted too."), ...(await Promise.all([contents, dependents])));
}

/** The messages that a delayed or deduplicating exchange holds. @type {(queue: Api.Named) => Promise<Effect>} */
export const assessHeld = (queue) =>
  assessCounts(queue, ({ messages = 0 }) => ({
    ...statement(`This discards ${counted(messages, "waiting message")}.`),
    loss: messages,
  }));

/** @type {(vhost: string, name: string, holdingQueue?: string) => Promise<Effect>} */
export const assessExchangeDeletion = async (vhost, name, holdingQueue) => {
  const held = holdingQueue ? [assessHeld({ vhost, name: holdingQueue })] : [];
  const effects = await Promise.all([...held, assessDependents(path`exchanges/${vhost}/${name}`)]);
  return combined(statement("Its bindings are deleted too."), ...effects);
};

/** @param {string} vhost @returns {Promise<Effect>} */
export async function assessVhostDeletion(vhost) {
  // The virtual host's own total would not show that a queue is missing from it.
  /** @type {Api.Depth[]} */
  const queues = await get(path`queues/${vhost}`, { columns: "messages", disable_stats: true, enable_queue_totals: true });
  const messages = queues.reduce((sum, queue) => sum + (queue.messages ?? 0), 0);
  const silent = queues.filter((queue) => queue.messages === undefined).length;
  const contents = `${counted(queues.length, "queue")} with ${counted(messages, "message")}`;
  return {
    view: [
      notice("warn", `This deletes ${contents}, and all its exchanges and policies.`),
      when(silent, notice("bad", `That leaves out the messages of ${counted(silent, "queue")} that did not answer.`)),
    ],
    loss: messages,
    risks: silent ? ["unanswered"] : [],
  };
}
