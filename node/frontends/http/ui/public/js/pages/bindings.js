// The bindings of a queue or an exchange.

import { find, path, post, remove } from "../api.js";
import { actionsColumn, pairsColumn } from "../components/columns.js";
import { confirmButton, openForm } from "../components/dialog.js";
import { badge, button, card, code, exchangeLink, queueLink, when } from "../components/display.js";
import { inline, input, select } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";

/** @param {Partial<Api.Binding>} ends */
const bindingsPath = ({ vhost = "", source = "", destination = "", destination_type }) =>
  path`bindings/${vhost}/e/${source}/${destination_type === "queue" ? "q" : "e"}/${destination}`;

/** The same text for equal tables, whatever the order of their keys. @param {Api.Table} table */
const canonical = (table) => JSON.stringify(Object.entries(table).sort(([a], [b]) => (a < b ? -1 : 1)));

/** @param {Partial<Api.Binding>} fixed The virtual host and one end. */
function addBinding(fixed) {
  const editor = new TableEditor("Arguments");
  openForm({
    title: "Add binding",
    verb: "Bind",
    fields: () => [
      fixed.source
        ? inline(
            input("destination", "Destination", { required: true }),
            select("destination_type", "Kind", ["queue", "exchange"], "queue"),
          )
        : input("source", "From exchange", { required: true }),
      input("key", "Routing key"),
      editor.view({ "x-match": "string" }),
    ],
    submit: async ({ key, ...end }) => {
      const resource = bindingsPath({ ...fixed, ...end });
      const wanted = editor.value();
      /** @type {Api.Binding[] | null} */
      const present = await find(resource);
      if (present?.some((binding) => binding.routing_key === key && canonical(binding.arguments) === canonical(wanted)))
        throw new Error("This binding exists already.");
      await post(resource, { routing_key: key, arguments: wanted });
    },
  });
}

/** @param {Api.Binding} binding */
function unbindButton(binding) {
  const { source, destination, routing_key, properties_key } = binding;
  const unbind = () => remove(bindingsPath(binding) + path`/${properties_key}`);
  return when(
    source,
    confirmButton(
      "Unbind",
      `${destination} from ${source}`,
      `The binding with the key "${routing_key}" is removed.`,
      unbind,
      "danger",
    ),
  );
}

/** @type {Column<Api.Binding>[]} */
const COLUMNS = [
  { title: "From", key: "source", cell: ({ vhost, source }) => exchangeLink(vhost, source) },
  {
    title: "To",
    key: "destination",
    cell: ({ vhost, destination, destination_type }) =>
      destination_type === "queue"
        ? queueLink(vhost, destination)
        : [exchangeLink(vhost, destination), " ", badge("exchange")],
  },
  { title: "Routing key", key: "routing_key", cell: (binding) => code(binding.routing_key) },
  pairsColumn("Arguments", "arguments"),
  actionsColumn(unbindButton),
];

/** @type {(title: string, bindings: Api.Binding[], fixed: Partial<Api.Binding>) => View} */
export const bindingsCard = (title, bindings, fixed) =>
  card(
    title,
    table(title.toLowerCase(), bindings, COLUMNS),
    button("Add binding", () => addBinding(fixed)),
  );
