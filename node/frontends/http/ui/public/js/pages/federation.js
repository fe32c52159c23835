// Federation links and upstreams.

import { create, find, path, remove, scoped } from "../api.js";
import { actionsColumn, NODE, textColumn, VHOST } from "../components/columns.js";
import { confirmButton, openForm } from "../components/dialog.js";
import {
  button,
  card,
  exchangeLink,
  heading,
  note,
  notice,
  queueLink,
  stateBadge,
  when,
} from "../components/display.js";
import { inline, input, nameField, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { hasRole } from "../session.js";
import { ackModeField, parametersCard, parseUris } from "./parameters.js";

const SETTINGS = {
  exchange: "string",
  queue: "string",
  "prefetch-count": "number",
  "reconnect-delay": "number",
  "max-hops": "number",
  expires: "number",
  "message-ttl": "number",
  "queue-type": "string",
  "trust-user-id": "boolean",
};

/** @param {Api.FederationLink} link */
const restartButton = ({ vhost, id, node }) =>
  when(
    hasRole("policymaker"),
    confirmButton("Restart", "link", "Messages in flight may be delivered twice.", () =>
      remove(path`federation-links/vhost/${vhost}/${id}/${node}/restart`),
    ),
  );

/** @type {Column<Api.FederationLink>[]} */
const COLUMNS = [
  textColumn("Upstream", "upstream"),
  VHOST,
  textColumn("Type", "type"),
  {
    title: "Downstream",
    cell: ({ vhost, queue, exchange = "" }) => (queue ? queueLink(vhost, queue) : exchangeLink(vhost, exchange)),
  },
  NODE,
  { title: "State", key: "status", cell: ({ status, error }) => [stateBadge(status), note(error)] },
  textColumn("Since", "timestamp"),
  actionsColumn(restartButton),
];

function addUpstream() {
  const editor = new TableEditor("Settings");
  openForm({
    title: "Add upstream",
    verb: "Add",
    fields: () => [
      inline(nameField(), vhostField()),
      input("uri", "URI", {
        required: true,
        hint: "amqp://USER:PASSWORD@HOST/VHOST. Separate alternatives with spaces.",
      }),
      ackModeField(),
      editor.view(SETTINGS),
    ],
    submit: ({ vhost, name, uri, ackMode }) => {
      const value = { uri: parseUris(uri), "ack-mode": ackMode, ...editor.value() };
      return create(path`parameters/federation-upstream/${vhost}/${name}`, { value });
    },
  });
}

async function linksCard() {
  if (!hasRole("monitoring")) return null;
  /** @type {Api.FederationLink[] | null} */
  const links = await find(scoped("federation-links"));
  return links ? card("Links", table("links", links, COLUMNS)) : notice("", "Federation is not enabled on this node.");
}

/** @type {Page} */
export const federationPage = async () => [
  heading(
    "Federation",
    "A link starts when a policy names an upstream for an exchange or a queue",
    when(hasRole("policymaker"), button("Add upstream", addUpstream, "primary")),
  ),
  await Promise.all([linksCard(), parametersCard("Upstreams", "federation-upstream", "Its links stop.", SETTINGS)]),
];
