// Users of the internal database.

import { create, get, path, put } from "../api.js";
import { deleteButton, openForm } from "../components/dialog.js";
import { badge, button, heading, link, when } from "../components/display.js";
import { checkbox, inline, input, nameField } from "../components/fields.js";
import { pagedTable } from "../components/table.js";
import { invalidateSession } from "../session.js";
import { navigate } from "../state.js";
import { permissionCards } from "./permissions.js";

/** @param {Api.User} user */
const tagBadges = (user) => user.tags.map((tag) => badge(tag));

/** @type {Column<Api.User>[]} */
const COLUMNS = [
  { title: "Name", key: "name", cell: ({ name }) => link(name, "users", name) },
  { title: "Tags", key: "tags", cell: tagBadges },
  { title: "Password", needs: ["password_hash"], cell: (user) => (user.password_hash ? "set" : "none") },
];

/** @type {(resource: string, values: Record<string, string>) => Promise<object>} */
const credentials = async (resource, { password, repeated, passwordless }) => {
  if (passwordless) return { password_hash: "" };
  if (password !== repeated) throw new Error("The passwords differ.");
  if (password) return { password };
  /** @type {Api.User} */
  const { password_hash, hashing_algorithm } = await get(resource);
  return { password_hash, hashing_algorithm };
};

/** @param {Api.User} [user] */
function editUser(user) {
  const secret = { type: "password", autocomplete: "new-password", required: !user };
  openForm({
    title: user ? "Edit user" : "Add user",
    verb: "Save",
    fields: ({ passwordless }) => [
      nameField(user?.name),
      input("tags", "Tags", {
        value: user?.tags.join(", "),
        hint: "Comma-separated. This UI needs management, policymaker, monitoring or administrator.",
      }),
      checkbox("passwordless", "No password, as for a login by certificate"),
      when(
        !passwordless,
        inline(
          input("password", "Password", { ...secret, hint: user && "Leave empty to keep it." }),
          input("repeated", "Repeat password", secret),
        ),
      ),
    ],
    submit: async (values) => {
      const resource = path`users/${values.name}`;
      await (user ? put : create)(resource, { tags: values.tags, ...(await credentials(resource, values)) });
      invalidateSession();
      navigate("users", values.name);
    },
  });
}

/** @type {Page} */
export const usersPage = async () => [
  heading("Users", null, button("Add user", editUser, "primary")),
  await pagedTable("users", "users", COLUMNS),
];

/** @type {Page} */
export const userPage = async (name) => {
  const resource = path`users/${name}`;
  /** @type {[Api.User, View]} */
  const [user, permissions] = await Promise.all([get(resource), permissionCards(resource, { user: name })]);
  return [
    heading(
      name,
      ["User ", tagBadges(user)],
      button("Edit user", () => editUser(user)),
      deleteButton(name, "The user's connections are closed.", resource, "users"),
    ),
    permissions,
  ];
};
