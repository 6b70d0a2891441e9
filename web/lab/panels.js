// The panels around the stage: the rule of each step, the actions, the checks and the tables.

import { button, byId, element, fill } from "./dom.js";
import { say, word } from "./language.js";

/** @typedef {import("./types.js").State} State */
/** @typedef {import("./player.js").Player} Player */

/**
 * `text/rules.json`, in which the build has replaced each anchor by its file and line.
 * @type {Record<string, [string, string, string]>}
 */
const RULES = JSON.parse(byId("rules").textContent ?? "{}");

/** @param {Player} player @param {import("./types.js").Selection} selection */
export function updatePanels(player, selection) {
  const { state } = player;
  updateNotes(state);
  updateActions(player, selection);
  updateChecks(player);
  updateNodes(state);
  updateRequests(state);
  const events = state.actions.map(([position, action]) => {
    const [name = "", target = ""] = action.split(".");
    const node = ["drop", "delay", "copy"].includes(name) ? "" : state.nodes[Number(target)]?.name;
    const label = `${position + 1}: ${word(`do-${name}`)} ${node}`;
    return button(String(position), label, () => player.seek(position + 1));
  });
  fill(byId("events"), ...(events.length > 0 ? events : [word("no-events")]));
  byId("hash").textContent = state.hash;
}

/** @param {State} state */
function updateNotes(state) {
  const [latest, ...earlier] = state.notes.toReversed().map((note) => {
    const [source = "", ...text] = RULES[note.rule] ?? ["", note.rule, note.rule];
    const [node, peer] = [note.node, note.peer ?? 0].map((it) => state.nodes[it]?.name ?? "");
    return { ...note, source, sentence: say(text, { node: node ?? "", peer: peer ?? "" }) };
  });
  byId("note").dataset.rule = latest?.rule ?? "";
  fill(
    byId("note"),
    element("p", {}, latest?.sentence ?? word("press-play")),
    !!latest?.detail && element("code", {}, latest.detail),
    !!latest?.source && element("code", { class: "source" }, latest.source),
  );
  fill(byId("earlier"), ...earlier.map((note) => element("li", {}, note.sentence)));
}

/** @param {Player} player @param {import("./types.js").Selection} selection */
function updateActions(player, selection) {
  const { nodes, flights } = player.state;
  const node = selection && "node" in selection ? nodes[selection.node] : undefined;
  const flight = flights.find(
    (it) => selection && "flight" in selection && it.id === selection.flight,
  );
  if (!node && !flight) return fill(byId("actions"), word("select"));
  const target = flight?.id ?? (node && nodes.indexOf(node));
  const title = flight
    ? `${flight.kind} ${nodes[flight.from]?.name} → ${nodes[flight.to]?.name}`
    : node?.name;
  const actions = (node?.actions ?? ["drop", "delay", "copy"]).map((name, index) => {
    const action = `${name}.${target}`;
    // The key is the place in the row, so the focus stays when "pause" becomes "resume".
    return button(String(index), word(`do-${name}`), () => player.act(action), {
      "data-action": action,
    });
  });
  fill(byId("actions"), element("b", {}, title ?? ""), ...actions);
}

/** @param {Player} player */
function updateChecks({ state, failure }) {
  const badges = state.checks.map(({ name, violation }) => {
    const verdict = violation === null ? "holds" : "violated";
    const label = `${violation === null ? "✓" : "✗"} ${word(name)}`;
    const spoken = element("span", { class: "spoken" }, `: ${word(verdict)}`);
    return element("li", { class: verdict, "data-check": name }, label, spoken);
  });
  fill(byId("checks"), ...badges);
  const detail = state.checks.find((check) => check.violation)?.violation;
  fill(
    byId("verdict"),
    state.isWon === true && element("p", { class: "won" }, word("won")),
    !!failure && element("p", { class: "failed" }, word("assertion", { step: state.position + 1 })),
    !!(failure || detail) && element("code", { lang: "en" }, failure || detail || ""),
  );
}

/** @param {State} state */
function updateNodes(state) {
  const hasLogs = state.checks.some((check) => check.name === "Log Matching");
  const rows = state.nodes.map((node) => {
    const facts = node.facts.map(([name, value]) =>
      name === "state" ? word(value) : `${word(name)} ${value || "–"}`,
    );
    const entries = node.log.map(({ index, term, text, isDurable, isCommitted }) => {
      const kind = isCommitted ? "committed" : isDurable ? "durable" : "unwritten";
      const spoken = element("span", { class: "spoken" }, ` ${word(kind)};`);
      const id = element("small", {}, `#${index} t${term} `);
      return element("span", { class: `entry ${kind}` }, id, text || word("no-op"), spoken);
    });
    return element(
      "tr",
      {},
      element("th", { scope: "row" }, node.name),
      element("td", {}, facts.join(" · ") || word(node.status)),
      hasLogs && element("td", { class: "log" }, ...entries),
    );
  });
  const titles = ["node", "state", ...(hasLogs ? ["log"] : [])];
  const head = element("tr", {}, ...titles.map((it) => element("th", { scope: "col" }, word(it))));
  fill(byId("nodes"), element("table", {}, head, ...rows));
  byId("legend").hidden = !hasLogs;
}

/** @param {State} state */
function updateRequests(state) {
  const items = state.requests.map(({ node, action, value, outcome }) => {
    const hasValue = action === "write" || outcome === "done" || outcome === "stale";
    const what = `${word(`do-${action}`)} @${state.nodes[node]?.name}`;
    const text = `${what}${hasValue ? ` x=${value ?? "–"}` : ""}: ${word(outcome)}`;
    return element("li", { class: outcome, "data-outcome": `${action} ${value} ${outcome}` }, text);
  });
  fill(byId("requests"), ...items);
}
