// Users of the internal database.

import { create, get, getCached, path, replace } from "../api.js";
import { deleteButton, editButton, openForm } from "../components/dialog.js";
import { badge, button, heading, link, when } from "../components/display.js";
import { checkbox, inline, input, nameField } from "../components/fields.js";
import { pagedTable } from "../components/table.js";
import { invalidateSession, session } from "../session.js";
import { navigate } from "../state.js";
import { permissionCards } from "./permissions.js";

/** @param {Api.User} user */
const tagBadges = (user) => user.tags.map((tag) => badge(tag));

/** A row names this many virtual hosts. The user's page has all of them. */
const VHOSTS_IN_ROW = 10;

/** @type {(user: string, permissions: Api.Permission[]) => View} */
const vhostLinks = (user, permissions) => {
  const vhosts = permissions.filter((permission) => permission.user === user).map(({ vhost }) => vhost);
  if (!vhosts.length) return badge("no access", "warn");
  const named = vhosts.sort().slice(0, VHOSTS_IN_ROW);
  const others = vhosts.length - named.length;
  return [
    named.map((vhost, at) => [when(at, ", "), link(vhost, "vhosts", vhost)]),
    when(others, [" and ", link(`${others} more`, "users", user)]),
  ];
};

/** @type {(permissions: Api.Permission[]) => Column<Api.User>[]} */
const columns = (permissions) => [
  { title: "Name", key: "name", cell: ({ name }) => link(name, "users", name) },
  { title: "Tags", key: "tags", cell: tagBadges },
  { title: "Virtual hosts", cell: ({ name }) => vhostLinks(name, permissions) },
  { title: "Password", needs: ["password_hash"], cell: (user) => (user.password_hash ? "set" : "none") },
];

/** @type {(values: Record<string, string>) => object} */
const credentials = ({ password, repeated, passwordless }) => {
  if (passwordless) return { password_hash: "" };
  if (password !== repeated) throw new Error("The passwords differ.");
  return password ? { password } : {};
};

/** @param {Api.User} [user] */
function editUser(user) {
  const secret = { type: "password", autocomplete: "new-password", required: !user?.password_hash };
  openForm({
    title: user ? "Edit user" : "Add user",
    verb: "Save",
    fields: ({ passwordless }) => [
      nameField(user?.name),
      input("tags", "Tags", {
        value: user?.tags.join(", "),
        hint: "Comma-separated. This UI needs management, policymaker, monitoring or administrator.",
      }),
      checkbox("passwordless", "No password, as for a login by certificate", user && !user.password_hash),
      when(
        !passwordless,
        inline(
          input("password", "Password", { ...secret, hint: user?.password_hash && "Leave empty to keep it." }),
          input("repeated", "Repeat password", secret),
        ),
      ),
    ],
    submit: async (values) => {
      const resource = path`users/${values.name}`;
      await (user ? replace : create)(resource, { tags: values.tags, ...credentials(values) });
      invalidateSession();
      navigate("users", values.name);
    },
  });
}

/** @type {Page} */
export const usersPage = async () => [
  heading("Users", null, button("Add user", editUser, "primary")),
  await pagedTable("users", "users", columns(await getCached("permissions"))),
];

/** @type {Page} */
export const userPage = async (name) => {
  const resource = path`users/${name}`;
  /** @type {[Api.User, View]} */
  const [user, permissions] = await Promise.all([get(resource), permissionCards(resource, { user: name })]);
  const own = name === session.user?.name ? "You are logged in as this user, and will lose your access. " : "";
  return [
    heading(
      name,
      ["User ", tagBadges(user)],
      editButton("Edit user", () => get(resource), editUser),
      deleteButton(name, `${own}The user's connections are closed.`, resource, "users"),
    ),
    permissions,
  ];
};
