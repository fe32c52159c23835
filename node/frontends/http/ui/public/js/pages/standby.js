// This cluster as a warm standby: its lag, what it does not cover, and its promotion.

import { get, post } from "../api.js";
import { numberColumn, stateColumn, textColumn } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import {
  button,
  card,
  code,
  empty,
  facts,
  heading,
  note,
  notice,
  panel,
  queueLink,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { checkbox, input } from "../components/fields.js";
import { table } from "../components/table.js";
import { bytes, count, counted, dateTime } from "../format.js";
import { hasRole } from "../session.js";

/** @param {string | null} time */
const shown = (time) => time && dateTime(Date.parse(time));

/** @returns {Promise<Effect>} */
async function assessPromotion() {
  /** @type {Api.Standby} */
  const status = await get("standby");
  if (status.state === "primary") throw new Error("This cluster is no longer a standby.");

  const { complete_until: until, lag_seconds: lag, uncovered_queue_count: uncovered, remote_links: links } = status;
  const copy = until ? `Nothing is missing up to ${shown(until)}.` : "There is no complete copy yet.";
  const warnings = [
    ...(uncovered ? [`The messages of ${counted(uncovered, "classic queue")} without mirrors are not copied.`] : []),
    ...links.map((link) => `Except in a drill, the ${link} will move live messages.`),
  ];
  return {
    view: [
      notice("", `The copy is ${lag.toFixed(1)} s behind, and its state is ${status.state}. ${copy}`),
      warnings.map((warning) => notice("warn", warning)),
    ],
    // The standby cannot count the messages that have not arrived, so the lag stands for them. A healthy one has some.
    loss: lag + 1,
    risks: warnings,
  };
}

function promote() {
  const hint = "Only for a planned promotion, if the primary does not reach this node at its host name and port.";
  openForm({
    title: "Promote this standby",
    verb: "Promote",
    danger: true,
    fields: () => [
      checkbox("planned", "Planned: stop the primary first, lose nothing, and make it the standby", true),
      checkbox("accept", "If planned, accept the loss of the messages in classic queues without mirrors", false),
      checkbox("drill", "Drill: keep static shovels and links to other brokers off; it cannot be planned", false),
      input("url", "This cluster's URL", { hint }),
      notice("warn", "An unplanned promotion loses what has not arrived, and does not stop the primary from serving."),
    ],
    preview: assessPromotion(),
    assess: assessPromotion,
    submit: async ({ planned, accept, drill, url }) => {
      const options = { planned: Boolean(planned), accept_uncovered: Boolean(accept), drill: Boolean(drill) };
      /** @type {Api.Promotion} */
      const done = await post("standby/promote", { ...options, own_urls: url ? [url] : [] });
      return [
        notice("good", `Promoted. Replicated queues lack nothing up to ${shown(done.complete_until)}.`),
        done.warnings.map((warning) => notice("warn", `Warning: ${warning}.`)),
      ];
    },
  });
}

/** @type {Column<Api.StandbyQueue>[]} */
const QUEUE_COLUMNS = [
  { title: "Queue", key: "name", cell: ({ vhost, name }) => queueLink(vhost, name) },
  textColumn("Virtual host", "vhost"),
];
const BEHIND_COLUMNS = [...QUEUE_COLUMNS, stateColumn(), numberColumn("Behind by", "lag_bytes", bytes)];

/** @param {Api.Standby} status */
const uncovered = ({ uncovered_queues, uncovered_queue_count, uncovered_vhosts }) =>
  card("Not covered", [
    facts({
      "Virtual hosts": uncovered_vhosts.join(", "),
      "Classic queues without mirrors": count(uncovered_queue_count),
      "Never copied": "Exclusive queues, and transient queues without mirrors",
    }),
    when(uncovered_queue_count, [
      table("uncovered", uncovered_queues, QUEUE_COLUMNS),
      note(when(uncovered_queue_count > uncovered_queues.length, `These are the first ${uncovered_queues.length}.`)),
      note("To copy their messages, give them a mirroring policy on the primary, or convert them to quorum queues."),
    ]),
  ]);

/** @type {Page} */
export const standbyPage = async () => {
  /** @type {Api.Standby} */
  const status = await get("standby");
  if (status.state === "primary")
    return [
      heading(
        "Warm standby",
        when(status.complete_until, `Promoted with nothing missing up to ${shown(status.complete_until)}`),
      ),
      when(status.drill, notice("warn", "This is a drill: static shovels and links to other brokers are off.")),
      panel(empty(["This cluster is not a standby. It becomes one with ", code("warren standby follow URL"), "."])),
    ];

  return [
    heading(
      "Warm standby",
      `Follows ${status.upstream.join(", ")}`,
      when(
        hasRole("administrator"),
        button("Promote", promote, "danger"),
      ),
    ),
    when(status.error, notice("warn", status.error)),
    stats({
      State: stateBadge(status.state),
      Lag: `${status.lag_seconds.toFixed(1)} s`,
      "Behind by": bytes(status.lag_bytes),
      "Queues and streams": count(status.queue_count),
    }),
    card(
      "Covered",
      facts({
        "Virtual hosts": status.vhosts.join(", ") + (status.all_vhosts ? " (and new ones)" : ""),
        "Nothing is missing up to": shown(status.complete_until) ?? "No complete copy yet",
      }),
    ),
    when(status.behind.length, card("Queues that are behind", table("behind", status.behind, BEHIND_COLUMNS))),
    uncovered(status),
  ];
};
