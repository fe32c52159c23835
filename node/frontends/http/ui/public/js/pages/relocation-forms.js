// Starts a decommission or a rebalance of replicas. One form asks for a dry run, and a second one confirms its plan.

import { get, post } from "../api.js";
import { openForm } from "../components/dialog.js";
import { note, notice, when } from "../components/display.js";
import { checkbox, inline, input, select } from "../components/fields.js";
import { plainTable } from "../components/table.js";
import { bytes, count } from "../format.js";
import { html } from "../vendor.js";
import { countMoves, follow, MOVE_COLUMNS, warningsNotice } from "./moves.js";

/** A plan can have a move for each of many thousands of queues. The largest ones take the longest. */
const MOVES_SHOWN = 100;

/**
 * @typedef {object} Proposal
 * @property {string} verb
 * @property {string} subject
 * @property {View} effect What happens beside the moves.
 * @property {string} resource
 * @property {object} body The dry run and the start send the same options.
 * @property {boolean} [danger]
 */

/** @param {Api.Move[]} moves */
function plannedMoves(moves) {
  if (!moves.length) return html`<p>No replica has to move.</p>`;

  const total = moves.reduce((sum, move) => sum + move.bytes, 0);
  const largest = [...moves].sort((a, b) => b.bytes - a.bytes).slice(0, MOVES_SHOWN);
  return html`<p>${countMoves(moves.length)} would copy ${bytes(total)}.</p>
    <div class="plan">${plainTable("planned moves", largest, MOVE_COLUMNS)}</div>
    ${note(when(moves.length > MOVES_SHOWN, `These are the ${count(MOVES_SHOWN)} largest moves.`))}`;
}

/**
 * @param {string} title
 * @param {(values: Record<string, string>) => View} fields
 * @param {(values: Record<string, string>) => Proposal | Promise<Proposal>} propose
 */
function openWithDryRun(title, fields, propose) {
  openForm({
    title,
    verb: "Show plan",
    outcome: null,
    fields,
    submit: async (values, form) => {
      const { verb, subject, effect, resource, body, danger } = await propose(values);
      /** @returns {Promise<Effect>} */
      const assess = async () => {
        /** @type {Api.RelocationPlan} */
        const { moves, warnings } = await post(resource, { ...body, dry_run: true });
        // Exclusive queues come and go with their clients, whom the node disconnects in any case.
        const risks = warnings.filter((warning) => !warning.startsWith("exclusive "));
        return { view: [plannedMoves(moves), effect, warningsNotice(warnings)], risks };
      };
      const plan = await assess();
      // The user may have cancelled while the node was planning.
      if (!form.isConnected) return;

      openForm({
        title: `${verb} ${subject}`,
        verb,
        danger,
        outcome: "started",
        fields: () => null,
        preview: Promise.resolve(plan),
        assess,
        submit: async () => follow(await post(resource, body)),
      });
    },
  });
}

/** @param {Api.ClusterNode[]} members */
export function decommission(members) {
  /** @param {Record<string, string>} values */
  const chosen = (values) => members.filter(({ name }) => values[`node:${name}`]);
  const choices = members.map(({ name, running }) => checkbox(`node:${name}`, running ? name : `${name} (down)`));

  // The labels name the command's options, because the node's refusals advise those.
  /** @param {Record<string, string>} values */
  const fields = (values) => [
    html`<fieldset class="field">
      <legend>Nodes to remove</legend>
      ${choices}${note("Choose all nodes that are to leave, so that no queue moves twice.")}
    </fieldset>`,
    checkbox("allowFewer", "Allow queues to have fewer replicas or zones (--allow-fewer-replicas)"),
    when(
      chosen(values).some(({ running }) => !running),
      checkbox("acceptLoss", "Delete queues whose only copy is on a node that is down (--i-accept-data-loss)"),
    ),
  ];

  openWithDryRun("Decommission nodes", fields, async (values) => {
    const nodes = chosen(values).map(({ name }) => name);
    if (!nodes.length) throw new Error("Choose at least one node.");

    /** @type {Api.Overview} */
    const { node: serving } = await get("overview", { disable_stats: true });
    const ownNode = notice("warn", `${serving} serves this page, and will exit. Follow the progress on another node.`);
    return {
      verb: "Decommission",
      subject: nodes.join(", "),
      effect: [
        html`<p>Once it is empty, each node closes its clients' connections, leaves the cluster and exits.</p>`,
        when(nodes.includes(serving), ownNode),
      ],
      resource: "decommission",
      body: { nodes, allow_fewer_replicas: Boolean(values.allowFewer), accept_data_loss: Boolean(values.acceptLoss) },
      danger: true,
    };
  });
}

export function rebalanceReplicas() {
  const hint = "A regular expression. Empty matches all.";
  const fields = () => [
    html`<p>This evens out the number of replicas on each node. Classic queues without mirrors stay where they are.</p>`,
    select("type", "Type", ["all", ["classic", "mirrored classic"], "quorum", "stream"], "all"),
    inline(input("vhosts", "Virtual hosts", { hint }), input("queues", "Queues", { hint })),
  ];

  openWithDryRun("Plan a rebalance of replicas", fields, ({ type, vhosts, queues }) => ({
    verb: "Rebalance",
    subject: "replicas",
    effect: html`<p>The leaders of the selected queues are then spread evenly too.</p>`,
    resource: "rebalance/replicas",
    body: { type, vhost_pattern: vhosts || undefined, queue_pattern: queues || undefined },
  }));
}
