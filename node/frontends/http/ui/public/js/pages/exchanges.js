// Exchanges.

import { create, get, getCached, path, remove, scoped } from "../api.js";
import { Charts } from "../components/charts.js";
import { optional, rateColumn, textColumn, VHOST } from "../components/columns.js";
import { confirmButton, deleteButton, openForm } from "../components/dialog.js";
import {
  button,
  card,
  exchangeLink,
  facts,
  features,
  heading,
  link,
  notice,
  pairs,
  sideBySide,
  when,
} from "../components/display.js";
import { checkbox, inline, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { pagedTable } from "../components/table.js";
import { count } from "../format.js";
import { findingNotice } from "./attention.js";
import { bindingsCard } from "./bindings.js";
import { assessExchangeDeletion, assessHeld } from "./deletions.js";
import { flowCards } from "./flows.js";
import { peek, publish } from "./messages.js";
import { explainRoute } from "./route.js";

/** Loaded once. @type {Pick<Api.Overview, "exchange_types"> | undefined} */
let supported;

/** @type {Column<Api.Exchange>[]} */
const COLUMNS = [
  { title: "Name", key: "name", cell: ({ vhost, name }) => exchangeLink(vhost, name) },
  VHOST,
  textColumn("Type", "type"),
  { title: "Features", needs: ["durable", "auto_delete", "internal", "arguments", "policy"], cell: features },
  optional(textColumn("Policy", "policy")),
  rateColumn("In", "publish_in"),
  rateColumn("Out", "publish_out"),
  optional(rateColumn("Confirm", "confirm")),
];

/** The arguments of exchange types, with their value types. @type {Record<string, Record<string, string>>} */
const ARGUMENTS = {
  "x-delayed-message": { "x-delayed-type": "string" },
  "x-message-deduplication": { "x-cache-size": "number", "x-cache-ttl": "number" },
};

function addExchange() {
  const editor = new TableEditor("Arguments");
  const types = supported?.exchange_types.map(({ name }) => name) ?? [];
  openForm({
    title: "Add exchange",
    verb: "Add",
    fields: ({ type = "" }) => [
      nameField(),
      inline(vhostField(), select("type", "Type", types, "direct")),
      inline(
        checkbox("durable", "Durable", true),
        checkbox("autoDelete", "Auto-delete"),
        checkbox("internal", "Internal"),
      ),
      editor.view({ "alternate-exchange": "string", ...ARGUMENTS[type] }),
    ],
    submit: ({ vhost, name, type, durable, autoDelete, internal }) =>
      create(path`exchanges/${vhost}/${name}`, {
        type,
        durable: Boolean(durable),
        auto_delete: Boolean(autoDelete),
        internal: Boolean(internal),
        arguments: editor.value(),
      }),
  });
}

/** @type {Page} */
export const exchangesPage = async () => {
  supported ??= await get("overview", { columns: "exchange_types" });
  return [
    heading("Exchanges", null, button("Add exchange", addExchange, "primary")),
    await pagedTable("exchanges", scoped("exchanges"), COLUMNS),
  ];
};

/** @type {Page} */
const bindings = async (vhost, name) => {
  if (name === "amq.default")
    return notice("", "The default exchange routes a message to the queue that its routing key names.");
  const resource = path`exchanges/${vhost}/${name}/bindings`;
  /** @type {[Api.Binding[], Api.Binding[]]} */
  const [outgoing, incoming] = await Promise.all([
    getCached(`${resource}/source`),
    getCached(`${resource}/destination`),
  ]);
  return [
    bindingsCard("Outgoing bindings", outgoing, { vhost, source: name }),
    bindingsCard("Incoming bindings", incoming, { vhost, destination: name, destination_type: "exchange" }),
  ];
};

/** @param {Api.Exchange} exchange */
function holdingCard({ vhost, name, holding_queue: queue, messages_delayed: waiting }) {
  if (!queue) return null;
  const purge = () => remove(path`queues/${vhost}/${queue}/contents`);
  return card(
    "Waiting messages",
    facts({ Messages: count(waiting), Queue: link(queue, "queues", vhost, queue) }),
    button("Peek", () => peek({ vhost, name: queue })),
    confirmButton("Purge", name, () => assessHeld({ vhost, name: queue }), purge, "danger"),
  );
}

/** @type {Page} */
export const exchangePage = async (vhost, name) => {
  const charts = new Charts("exchange");
  const resource = path`exchanges/${vhost}/${name}`;
  /** @type {[Api.Exchange, View, Api.Finding[]]} */
  const [exchange, bindingCards, findings] = await Promise.all([
    get(resource, charts.query),
    bindings(vhost, name),
    get(`${resource}/attention`).catch(() => []),
  ]);
  const assessDeletion = () => assessExchangeDeletion(vhost, name, exchange.holding_queue);
  const details = facts({
    Type: exchange.type,
    Features: features(exchange),
    Arguments: pairs(exchange.arguments),
    Policy: exchange.policy,
  });
  return [
    heading(
      name,
      `Exchange in ${vhost}`,
      button("Explain route", () => explainRoute(vhost, name)),
      when(
        !exchange.internal,
        button("Publish", () => publish(vhost, name)),
      ),
      when(!name.startsWith("amq."), deleteButton(name, assessDeletion, resource, "exchanges")),
    ),
    findings.map(findingNotice),
    sideBySide(charts.card("routing", exchange.message_stats), card("Details", details)),
    holdingCard(exchange),
    flowCards(["From channels", exchange.incoming, "publish"], ["To queues", exchange.outgoing, "publish"]),
    bindingCards,
  ];
};
