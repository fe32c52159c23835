// Draws where a message would go from an exchange. The node's router decides, and nothing is published.

import { path, post } from "../api.js";
import { openForm } from "../components/dialog.js";
import { badge, exchangeLink, note, notice, queueLink } from "../components/display.js";
import { input } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { html } from "../vendor.js";

/** The steps at `depth` from `first` on, each with those below it. @type {(vhost: string, steps: Api.RouteStep[], first: number, depth: number) => View} */
const branches = (vhost, steps, first, depth) => {
  const items = [];
  for (let at = first; steps[at]?.depth >= depth; at++) {
    const step = steps[at];
    if (step.depth > depth) continue;
    const target = (step.kind === "queue" ? queueLink : exchangeLink)(vhost, step.name);
    items.push(
      html`<li class=${step.via}>
        <div><span class="muted">${step.how} →</span> ${badge(step.kind)} ${target} ${note(step.note)}</div>
        ${branches(vhost, steps, at + 1, depth + 1)}
      </li>`,
    );
  }
  return items.length
    ? html`<ul>
        ${items}
      </ul>`
    : null;
};

/** @type {(vhost: string, exchange: string, routingKey?: string) => void} */
export const explainRoute = (vhost, exchange, routingKey = "") => {
  const headers = new TableEditor("Headers");
  const form = openForm({
    title: `Explain a route from ${exchange}`,
    verb: "Explain",
    readOnly: true,
    fields: () => [input("key", "Routing key", { value: routingKey }), headers.view({})],
    submit: async ({ key }) => {
      /** @type {Api.RouteExplanation} */
      const { summary, routed, steps } = await post(path`exchanges/${vhost}/${exchange}/explain`, {
        routing_key: key,
        headers: headers.value(),
      });
      return html`<section class="route stack" aria-label="Route">
        ${notice(routed ? "good" : "warn", summary)} ${branches(vhost, steps, 0, 0)}
      </section>`;
    },
  });
  if (routingKey) form.requestSubmit();
};
