// A picture of the nodes, on a ring, of the links between them, and of the replicas that move along those.

import { count } from "../format.js";
import { href } from "../state.js";
import { html, svg } from "../vendor.js";
import { when } from "./display.js";

/** @typedef {{x: number, y: number}} Point */
/** @typedef {{state: Api.Link["state"] | "unknown", via: string[]}} Route */

const BOX = { width: 156, height: 84 };
/** Between the centres of neighbours, which leaves room for a link whatever its direction. */
const SPACING = 215;
const MARGIN = 4;
const MAX_NAME = 19;
/** @type {Record<Route["state"], string>} */
const LINK_TONES = { direct: "good", relayed: "warn", down: "bad", unknown: "" };

/** @param {number} length @returns {Point[]} */
function ring(length) {
  const radius = length > 1 ? SPACING / 2 / Math.sin(Math.PI / length) : 0;
  // An even ring is turned by half a step, which puts two nodes side by side and four in a square.
  const turn = length % 2 ? 0 : 0.5;
  return Array.from({ length }, (_, index) => {
    const angle = (2 * Math.PI * (index - turn)) / length;
    return { x: radius * Math.sin(angle), y: -radius * Math.cos(angle) };
  });
}

/** The worse of what the two ends report. @type {(links: Api.Link[], ends: string[]) => Route} */
const routeBetween = (links, ends) => {
  const reported = links.filter(({ from, to }) => ends.includes(from) && ends.includes(to));
  const [worst] = ["down", "relayed", "direct"].flatMap((state) => reported.filter((link) => link.state === state));
  return worst ?? { state: "unknown", via: [] };
};

/** Names tend to differ at the end of their host's first label, as in `rabbit@warren-0.warren.svc`. @param {string} name */
function shortName(name) {
  if (name.length <= MAX_NAME) return name;
  const short = name.replace(/(@[a-z][^.]*)\..*/i, "$1");
  return short.length <= MAX_NAME ? short : `${short.slice(0, 8)}…${short.slice(9 - MAX_NAME)}`;
}

/** What is worst about a node. @param {Api.ClusterNode} node @returns {[text: string, tone: string]} */
function condition({ state, alarms, slow_disk, being_drained, behind }) {
  if (state !== "running") return [state, state === "down" ? "bad" : "warn"];
  if (alarms.length) return [`${alarms.join(", ")} alarm`, "bad"];
  if (slow_disk) return ["slow disk", "warn"];
  if (being_drained) return ["maintenance", "warn"];
  return behind ? [`${count(behind)} catching up`, "warn"] : ["running", "good"];
}

/** @type {(node: Api.ClusterNode, centre: Point, roles: string[]) => View} */
const nodeBox = (node, { x, y }, roles) => {
  const [text, tone] = condition(node);
  return svg`<a href=${href("nodes", node.name)} class=${tone} transform="translate(${x} ${y})">
    <title>${node.name}</title>
    <rect x=${-BOX.width / 2} y=${-BOX.height / 2} width=${BOX.width} height=${BOX.height} rx="8"></rect>
    <g transform="translate(0 ${roles.length ? 0 : 8})">
      <text y="-21" class="name">${shortName(node.name)}</text>
      <text y="-4"><tspan class="state">${text}</tspan>${when(node.version, ` · ${node.version}`)}</text>
      <text y="13">leads ${count(node.leaders)} of ${count(node.replicas)}</text>
      <text y="30" class="roles">${roles.join(" · ")}</text>
    </g>
  </a>`;
};

/** An arrow halfway from one node to another. @type {(a: Point, b: Point, text: string) => View} */
const arrow = (a, b, text) => {
  const degrees = (Math.atan2(b.y - a.y, b.x - a.x) * 180) / Math.PI;
  const place = `translate(${(a.x + b.x) / 2} ${(a.y + b.y) / 2}) rotate(${degrees})`;
  return svg`<path class="move" d="M-9 -9 L12 0 L-9 9 L-4 0 Z" transform=${place}><title>${text}</title></path>`;
};

/** @param {Api.Cluster} cluster @param {Api.Move[]} moves @param {string[]} leaving */
export function clusterMap({ nodes, links, metadata_leader }, moves, leaving) {
  const centres = ring(nodes.length);
  /** @type {(axis: keyof Point, size: number) => [start: number, length: number]} */
  const extent = (axis, size) => {
    const values = centres.map((centre) => centre[axis]);
    return [Math.min(...values) - size / 2 - MARGIN, Math.max(...values) - Math.min(...values) + size + 2 * MARGIN];
  };
  const [left, width] = extent("x", BOX.width);
  const [top, height] = extent("y", BOX.height);

  const edges = nodes.flatMap((second, to) =>
    nodes.slice(0, to).map((first, from) => {
      const { state, via } = routeBetween(links, [first.name, second.name]);
      const text = `${first.name} – ${second.name}: ${state}${via.length ? ` through ${via.join(", ")}` : ""}`;
      return { a: centres[from], b: centres[to], state, text };
    }),
  );
  const lines = edges.map(
    ({ a, b, state, text }) =>
      svg`<line class="${state} ${LINK_TONES[state]}" x1=${a.x} y1=${a.y} x2=${b.x} y2=${b.y}><title>${text}</title></line>`,
  );
  const arrows = nodes.flatMap((source, from) =>
    nodes.flatMap((target, to) => {
      const names = moves.filter((move) => move.from === source.name && move.to === target.name).map(({ name }) => name);
      return names.length ? [arrow(centres[from], centres[to], `To ${target.name}: ${names.join(", ")}`)] : [];
    }),
  );
  const boxes = nodes.map((node, index) => {
    const isRelay = links.some(({ via }) => via.includes(node.name));
    const roles = [node.name === metadata_leader ? "metadata leader" : "", isRelay ? "relay" : ""];
    if (leaving.includes(node.name)) roles.push("leaving");
    return nodeBox(node, centres[index], roles.filter(Boolean));
  });

  const faulty = edges.filter(({ state }) => state !== "direct");
  const captions = faulty.length || !edges.length ? faulty : [{ ...edges[0], text: "All links are direct." }];
  return html`<figure class="cluster-map">
    <div>
      <svg viewBox="${left} ${top} ${width} ${height}" width=${width} class=${nodes.length > 4 ? "large" : ""}>
        ${lines}${arrows}${boxes}
      </svg>
    </div>
    <figcaption>
      ${captions.map(({ state, text }) => html`<p class="${state} ${LINK_TONES[state]}">${text}</p>`)}
    </figcaption>
  </figure>`;
}
