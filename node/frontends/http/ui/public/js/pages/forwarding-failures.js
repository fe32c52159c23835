// The shovels and federation links that fail, as findings. The route `attention` does not cover them.

import { find } from "../api.js";
import { hasRole } from "../session.js";

/**
 * A worker that cannot connect keeps `starting`, and has a reason. One without a node is off on purpose, as on a standby.
 * @type {(node: string | null, reason: string | undefined) => boolean}
 */
const isFailing = (node, reason) => Boolean(node && reason) && reason !== "finished";

/** @param {string} vhost Empty for all. @returns {Promise<Api.Finding[]>} */
export async function loadForwardingFailures(vhost) {
  if (!hasRole("monitoring")) return [];
  const scope = vhost && `/${encodeURIComponent(vhost)}`;
  /** @type {[Api.Shovel[] | null, Api.FederationLink[] | null]} */
  const [shovels, links] = await Promise.all([
    find(`shovels${scope}?columns=vhost,name,node,reason`),
    find(`federation-links${scope}?columns=vhost,exchange,queue,upstream,node,error`),
  ]);

  /** @type {(kind: Api.Finding["kind"], vhost: string, name: string, reason: string) => Api.Finding} */
  const finding = (kind, vhost, name, reason) => ({ kind, vhost, name, problem: `${kind}_failing`, reason });
  return [
    ...(shovels ?? [])
      .filter(({ node, reason }) => isFailing(node, reason))
      .map(({ vhost, name, reason }) => finding("shovel", vhost, name, `The shovel reports: ${reason}`)),
    ...(links ?? [])
      .filter(({ node, error }) => isFailing(node, error))
      .map(({ vhost, queue, exchange = "", upstream, error }) =>
        finding("link", vhost, queue ?? exchange, `Its federation link from ${upstream} reports: ${error}`),
      ),
  ];
}
