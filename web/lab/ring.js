// The scene of consistent hashing: a circle with points, and two sliders.

import { byId, element, fill } from "./dom.js";
import { word } from "./language.js";

const COLORS = [
  "#2563eb",
  "#d97706",
  "#059669",
  "#db2777",
  "#7c3aed",
  "#0891b2",
  "#65a30d",
  "#78716c",
];
const RADIUS = 100;

/**
 * Draws the ring of a link such as `ring=hashed,4,10`.
 * @param {import("./machine.js").Machine} machine
 * @param {string} link
 */
export function drawRing(machine, link) {
  const [kind = "", nodes = "", points = ""] = link.replace("ring=", "").split(",");
  /** @type {import("./types.js").Ring} */
  const ring = machine.call(`ring ${kind} ${nodes} ${points}`.trim());
  const isExample = kind === "example";
  const color = (/** @type {string} */ name) => COLORS[name.charCodeAt(0) - 65] ?? "";
  const arcs = ring.points.map(([degrees, name], index) => {
    const before = ring.points.at(index - 1)?.[0] ?? 0;
    const isLong = (degrees - before + 360) % 360 > 180;
    const d = `M${point(before, RADIUS)} A${RADIUS},${RADIUS} 0 ${Number(isLong)} 1 ${point(degrees, RADIUS)}`;
    return element("svg:path", { d, stroke: color(name) });
  });
  const labelled = isExample || ring.points.length <= 8 ? ring.points : [];
  const labels = labelled.flatMap(([degrees, name]) =>
    marker(degrees, 126, isExample ? `${name} ${Math.round(degrees)}` : name),
  );
  const keys = ring.keys.flatMap((key) => marker(key.degrees, 68, key.name));
  const attributes = { viewBox: "-155 -142 310 284", role: "img", "aria-label": word("ring") };
  fill(byId("circle"), element("svg:svg", attributes, ...arcs, ...labels, ...keys));

  const percent = (/** @type {number} */ share) => `${(share * 100).toFixed(1)}%`;
  const shares = ring.nodes.map(({ name, share }) =>
    element(
      "li",
      {},
      element("i", { style: `background:${color(name)}` }),
      `${name} ${percent(share)}`,
    ),
  );
  const node = ring.nodes.at(-1)?.name ?? "";
  fill(
    byId("shares"),
    element("ul", { class: "row" }, ...shares),
    ...ring.keys.map((key) => element("p", {}, word("key-owner", key))),
    element(
      "p",
      {},
      word("moved", { node, ring: percent(ring.moved), modulo: percent(ring.movedByModulo) }),
    ),
  );
  Object.assign(byId("ring-nodes"), {
    min: isExample ? 3 : 2,
    max: isExample ? 4 : 8,
    value: nodes,
  });
  Object.assign(byId("ring-points"), { disabled: isExample, value: points || 3 });
  byId("ring-nodes-value").textContent = nodes;
  byId("ring-points-value").textContent = points || "3";
}

/** Returns the link for the sliders' values. @param {string} link */
export function ringLink(link) {
  const value = (/** @type {string} */ id) => /** @type {HTMLInputElement} */ (byId(id)).value;
  if (link.startsWith("ring=example")) return `ring=example,${value("ring-nodes")}`;
  return `ring=hashed,${value("ring-nodes")},${value("ring-points")}`;
}

/** Degrees run clockwise from the top. @param {number} degrees @param {number} radius */
function point(degrees, radius) {
  const angle = (degrees * Math.PI) / 180;
  return [radius * Math.sin(angle), -radius * Math.cos(angle)].map((it) => it.toFixed(2));
}

/** @param {number} degrees @param {number} radius Where the label is. @param {string} text */
function marker(degrees, radius, text) {
  const [cx = "", cy = ""] = point(degrees, radius > RADIUS ? RADIUS : RADIUS - 13);
  const [x = "", y = ""] = point(degrees, radius);
  return [element("svg:circle", { cx, cy, r: 3.5 }), element("svg:text", { x, y }, text)];
}
