// The HTTP API's reference, from the node's OpenAPI document.

import { download, getCached } from "../api.js";
import { toast } from "../components/dialog.js";
import { badge, button, card, code, empty, facts, heading, when } from "../components/display.js";
import { queryBox } from "../components/query-box.js";
import { errorText } from "../format.js";
import { HOME, query } from "../state.js";
import { html, repeat } from "../vendor.js";

/** @typedef {Api.Operation & {method: string, path: string}} Endpoint */

const DOCUMENT = "openapi.json";
/** @type {Record<string, import("../components/display.js").Tone>} */
const METHOD_TONES = { GET: "good", PUT: "warn", POST: "warn", PATCH: "warn", DELETE: "bad" };

/** @param {Api.Field[]} fields */
const fieldList = (fields) =>
  when(
    fields.length,
    fields.map(({ name, schema, required }) => {
      const type = schema.enum?.join(" | ") ?? schema.type ?? "any";
      return html`<div>${code(name)} <span class="muted">${type}${when(required, ", required")}</span></div>`;
    }),
  );

/** @param {Endpoint} endpoint */
function endpointView({ method, path, summary, parameters, requestBody, "x-required-tag": tag }) {
  const { properties = {}, required = [] } = requestBody?.content["application/json"].schema ?? {};
  const body = Object.entries(properties).map(([name, schema]) => ({ name, schema, required: required.includes(name) }));
  return html`<details class="endpoint">
    <summary>${badge(method, METHOD_TONES[method])} ${code(path)} <span class="muted">${summary}</span></summary>
    ${facts({
      "User tag": tag === "anyone" ? "no login needed" : tag,
      Path: fieldList(parameters.filter((parameter) => parameter.in === "path")),
      Query: fieldList(parameters.filter((parameter) => parameter.in === "query")),
      Body: fieldList(body),
    })}
  </details>`;
}

/** @param {Endpoint} endpoint */
const signature = ({ method, path }) => `${method} ${path}`;

/** @type {Page} */
export const apiReferencePage = async () => {
  /** @type {Api.OpenApi} */
  const { info, paths, components } = await getCached(DOCUMENT);
  const filter = (query().get("filter") ?? "").toLowerCase();
  const endpoints = Object.entries(paths)
    .flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) => ({ ...operation, path, method: method.toUpperCase() })),
    )
    .filter((endpoint) => `${signature(endpoint)} ${endpoint.summary}`.toLowerCase().includes(filter));

  const groups = [...new Set(endpoints.map(({ tags }) => tags[0]))].map((group) => {
    const members = endpoints.filter(({ tags }) => tags[0] === group);
    return card(group, html`<div>${repeat(members, signature, endpointView)}</div>`);
  });
  const errors = Object.entries(components.responses).map(([status, { description }]) => [status, description]);
  const save = () => download(DOCUMENT, DOCUMENT).catch((error) => toast(errorText(error)));

  return [
    heading(
      "HTTP API",
      `Version ${info.version}, below ${HOME}api. Names are percent-encoded: the virtual host / is %2F.`,
      queryBox("Filter routes", "filter"),
      button("Download OpenAPI", save),
    ),
    groups.length ? groups : empty("No routes match the filter."),
    card("Errors", facts(Object.fromEntries(errors))),
  ];
};
