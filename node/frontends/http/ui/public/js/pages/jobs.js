// Jobs that redrive, move or delete a selection of a queue's messages.

import { find, get, path, post, remove } from "../api.js";
import { openForm, toast } from "../components/dialog.js";
import { bar, button, card, note, notice, queueLink, stateBadge, when } from "../components/display.js";
import { checkbox, inline, input, select } from "../components/fields.js";
import { DEATH_REASONS } from "../components/message.js";
import { count, counted, dateTime, errorText, words } from "../format.js";
import { refresh, refreshSoon } from "../state.js";
import { html } from "../vendor.js";
import { assessCounts } from "./deletions.js";

/** A queue's page shows this many jobs, the newest. */
const SHOWN_JOBS = 3;

/** The job that was last seen running, by the path of its queue's jobs. @type {Map<string, Api.Job>} */
const watched = new Map();

const ACTIONS = {
  redrive: { verb: "Redrive", done: "redriven", effect: "Each dead letter returns to the queue that it last died in." },
  move: { verb: "Move", done: "moved", effect: "A message leaves this queue once the other has confirmed it." },
  delete: { verb: "Delete", done: "deleted", effect: "The messages are deleted permanently, and are not dead-lettered." },
};

/** @param {Api.Named} queue */
const jobsPath = ({ vhost, name }) => path`queues/${vhost}/${name}/jobs`;

/** @type {(queue: Api.Named, action: Api.Job["action"], values: Record<string, string>) => Promise<Effect>} */
const assessJob = (queue, action, { count: limit, message_id: id, dryRun }) =>
  assessCounts(queue, ({ messages_ready: ready = 0, messages_delayed: delayed = 0 }) => ({
    view: notice("", `The queue has ${counted(ready + delayed, "waiting message")}.`),
    // Only the job itself can tell how many match its conditions. Other arrivals add nothing to the loss of one ID.
    loss: action === "delete" && !dryRun && !id ? Math.min(ready + delayed, Number(limit || Infinity)) : 0,
  }));

/** @type {(queue: Api.Named, action: Api.Job["action"], initial?: Record<string, string>) => void} */
export const startJob = (queue, action, initial = {}) => {
  const { verb, effect } = ACTIONS[action];
  const hint = action === "redrive" ? "Optional: sends them all to this queue instead." : "";
  openForm({
    title: `${verb} messages from ${queue.name}`,
    verb,
    outcome: "started",
    danger: action === "delete",
    preview: assessJob(queue, action, initial),
    assess: (values) => assessJob(queue, action, values),
    fields: () => [
      html`<p>${effect} This takes the waiting messages that meet all conditions, and without any it takes them all.</p>`,
      when(action !== "delete", input("to", "To queue", { required: action === "move", hint })),
      inline(
        input("message_id", "Message ID", { value: initial.message_id }),
        input("correlation_id", "Correlation ID", { value: initial.correlation_id }),
      ),
      inline(
        select("reason", "Reason of death", [["", "Any"], ...DEATH_REASONS], ""),
        input("origin", "Died in queue"),
      ),
      inline(input("header", "With header"), input("value", "Header value")),
      inline(
        input("count", "At most", { type: "number", min: 1, value: initial.count }),
        input("rate", "Per second", { type: "number", min: 1 }),
      ),
      checkbox("dryRun", "Only count them (dry run)"),
    ],
    submit: async ({ to, message_id, correlation_id, reason, origin, header, value, count: limit, rate, dryRun }) => {
      // Ignoring half a filter would select every message.
      if (value && !header) throw new Error("The header value needs the name of its header.");
      if (to && !(await find(path`queues/${queue.vhost}/${to}`))) throw new Error(`Cannot find the queue "${to}".`);
      await post(jobsPath(queue), {
        action,
        dry_run: Boolean(dryRun),
        ...(to && { to }),
        ...(message_id && { message_id }),
        ...(correlation_id && { correlation_id }),
        ...(reason && { reason }),
        ...(origin && { origin }),
        ...(header && { headers: { [header]: value } }),
        ...(limit && { count: Number(limit) }),
        ...(rate && { rate: Number(rate) }),
      });
    },
  });
};

/** @param {Api.Job} job */
const settings = (job) =>
  [
    `Started by ${job.user} on ${dateTime(job.started_at)}`,
    job.message_id && `message ID ${job.message_id}`,
    job.correlation_id && `correlation ID ${job.correlation_id}`,
    job.reason && words(job.reason),
    job.origin && `died in ${job.origin}`,
    ...Object.entries(job.headers ?? {}).map(([name, value]) => `${name} = ${value}`),
    job.count && `at most ${count(job.count)}`,
    job.rate && `${count(job.rate)} per second`,
  ]
    .filter(Boolean)
    .join(" · ");

/** @type {(queue: Api.Named, job: Api.Job) => View} */
const jobItem = (queue, job) => {
  const running = job.state === "running";
  // It asks for no confirmation, since every moment costs messages.
  const cancel = () =>
    remove(jobsPath(queue) + path`/${job.id}`).then(refresh, (error) => toast(`Cancel failed: ${errorText(error)}`));
  const share = Math.max(job.scanned / (job.total || 1), job.count ? job.processed / job.count : 0);
  const skips = Object.entries(job.skip_reasons);
  const missedId = job.state === "completed" && (job.message_id || job.correlation_id) && !job.processed && !skips.length;
  const duplicates = `${counted(job.possible_duplicates, "message")} may also have reached a consumer of this queue.`;
  return html`<li>
    <div class="row spread">
      <p>
        ${stateBadge(job.state)} ${count(job.processed)} ${when(job.dry_run, "would be")} ${ACTIONS[job.action].done}
        ${job.to && ["to ", queueLink(queue.vhost, job.to)]}
        <span class="muted">(${count(job.scanned)} of ${count(job.total)} examined)</span>
      </p>
      ${when(running, button("Cancel", cancel))}
    </div>
    ${when(running, bar("Progress", share, 1))} ${note(settings(job))}
    ${skips.map(([reason, messages]) => notice("warn", `${count(messages)} skipped: ${reason}`))}
    ${when(missedId, notice("warn", "No waiting message matched. Jobs skip the messages that consumers hold."))}
    ${when(job.possible_duplicates, notice("warn", duplicates))}
    ${when(running && job.blocked, notice("warn", "It waits for a memory or disk alarm to end."))}
    ${when(job.error, notice("bad", job.error))}
  </li>`;
};

/** @param {Api.Named} queue */
export async function jobsCard(queue) {
  /** @type {Api.Job[]} */
  const jobs = await get(jobsPath(queue));
  const [running, before] = [jobs.find(({ state }) => state === "running"), watched.get(jobsPath(queue))];
  if (running) {
    watched.set(jobsPath(queue), running);
    refreshSoon();
  } else if (before && jobs.every(({ started_at }) => started_at < before.started_at)) {
    // A job ends with its node, and its absence must not look like success.
    jobs.unshift({
      ...before,
      state: "failed",
      error: "Its node no longer reports it. These are its last known counts.",
    });
  } else {
    watched.delete(jobsPath(queue));
  }
  const list = html`<ul class="jobs">
    ${jobs.slice(0, SHOWN_JOBS).map((job) => jobItem(queue, job))}
  </ul>`;
  const scope = note(when(jobs.length > SHOWN_JOBS, `These are the latest ${SHOWN_JOBS} of ${count(jobs.length)}.`));
  return when(jobs.length, card("Jobs", [list, scope]));
}
