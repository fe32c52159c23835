// Virtual hosts.

import { create, get, path, post, remove, replace } from "../api.js";
import { Charts } from "../components/charts.js";
import { numberColumn, rateColumn } from "../components/columns.js";
import { confirmButton, editButton, openForm } from "../components/dialog.js";
import { badge, button, heading, link, note, sideBySide, when } from "../components/display.js";
import { checkbox, inline, input, nameField, select } from "../components/fields.js";
import { pagedTable } from "../components/table.js";
import { bytes } from "../format.js";
import { invalidateSession } from "../session.js";
import { navigate } from "../state.js";
import { assessVhostDeletion } from "./deletions.js";
import { permissionCards } from "./permissions.js";
import { QUEUE_TYPES } from "./queue-settings.js";

/** @param {Api.Vhost} vhost */
function quotaBadge({ quota_bytes: quota, quota_used_bytes: used = 0 }) {
  if (quota === undefined) return null;
  const text = `${bytes(used)} of ${bytes(quota)}`;
  return used < quota ? badge(`quota: ${text}`) : badge(`quota reached: ${text}`, "warn");
}

/** @param {Api.Vhost} vhost */
const badges = (vhost) => [
  vhost.tags?.map((tag) => badge(tag)),
  when(vhost.protected_from_deletion, badge("protected", "good")),
  when(vhost.tracing, badge("tracing", "warn")),
  quotaBadge(vhost),
];

/** @type {Column<Api.Vhost>[]} */
const COLUMNS = [
  {
    title: "Name",
    key: "name",
    needs: ["description"],
    cell: ({ name, description }) => [link(name, "vhosts", name), note(description)],
  },
  {
    title: "Tags",
    needs: ["tags", "protected_from_deletion", "tracing", "quota_bytes", "quota_used_bytes"],
    cell: badges,
  },
  {
    title: "Default queue type",
    key: "default_queue_type",
    cell: ({ default_queue_type: type }) => type,
  },
  numberColumn("Ready", "messages_ready"),
  numberColumn("Unacked", "messages_unacknowledged"),
  rateColumn("Publish", "publish"),
  rateColumn("Deliver", "deliver_get"),
];

/** @param {Api.Vhost} [vhost] */
function editVhost(vhost) {
  /** @type {import("../components/fields.js").Choices} */
  const types = vhost ? QUEUE_TYPES : [["", "As configured"], ...QUEUE_TYPES];
  openForm({
    title: vhost ? "Edit virtual host" : "Add virtual host",
    verb: "Save",
    fields: () => [
      nameField(vhost?.name),
      input("description", "Description", { value: vhost?.description }),
      inline(
        input("tags", "Tags", { value: vhost?.tags?.join(", "), hint: "Comma-separated." }),
        select("type", "Default queue type", types, vhost?.default_queue_type ?? ""),
      ),
      checkbox("tracing", "Trace messages to amq.rabbitmq.trace", vhost?.tracing),
    ],
    submit: async ({ name, description, tags, type, tracing }) => {
      await (vhost ? replace : create)(path`vhosts/${name}`, {
        description,
        tags,
        default_queue_type: type,
        tracing: Boolean(tracing),
      });
      invalidateSession();
    },
  });
}

/** @param {string} name */
function deleteVhost(name) {
  openForm({
    title: `Delete ${name}`,
    verb: "Delete",
    danger: true,
    fields: () => input("typed", "Type its name to confirm", { required: true }),
    preview: assessVhostDeletion(name),
    assess: () => assessVhostDeletion(name),
    submit: async ({ typed }) => {
      if (typed !== name) throw new Error("The name does not match.");
      await remove(path`vhosts/${name}`);
      invalidateSession();
      navigate("vhosts");
    },
  });
}

/** @param {Api.Vhost} vhost */
function deletionButtons({ name, protected_from_deletion }) {
  const resource = path`vhosts/${name}/deletion/protection`;
  if (protected_from_deletion)
    return confirmButton("Unprotect", name, "It can be deleted again.", () => remove(resource));
  return [
    confirmButton("Protect", name, "It cannot be deleted while it is protected.", () => post(resource)),
    button("Delete", () => deleteVhost(name), "danger"),
  ];
}

/** @type {Page} */
export const vhostsPage = async () => [
  heading("Virtual hosts", null, button("Add virtual host", editVhost, "primary")),
  await pagedTable("virtual hosts", "vhosts", COLUMNS),
];

/** @type {Page} */
export const vhostPage = async (name) => {
  const charts = new Charts("vhost");
  const resource = path`vhosts/${name}`;
  /** @type {[Api.Vhost, View]} */
  const [vhost, permissions] = await Promise.all([
    get(resource, charts.query),
    permissionCards(resource, { vhost: name }),
  ]);
  return [
    heading(
      name,
      [vhost.description || "Virtual host", " ", badges(vhost)],
      editButton("Edit virtual host", () => get(resource), editVhost),
      deletionButtons(vhost),
    ),
    sideBySide(charts.card("depth", vhost), charts.card("rates", vhost.message_stats)),
    permissions,
  ];
};
