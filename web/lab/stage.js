// Draws the nodes on a circle, and the messages between them.

import { byId, element, fill } from "./dom.js";
import { word } from "./language.js";

/** @typedef {import("./types.js").State} State */
/** @typedef {import("./types.js").Selection} Selection */

/** The timer bar is full at this many milliseconds. */
const TIMER_FULL_MS = 2000;
/** Above this number, messages have no label. */
const LABELS_MAX = 8;

export class Stage {
  root = byId("stage");
  /** @type {HTMLElement[]} */
  nodes = [];
  /** @type {Map<number, HTMLElement>} */
  flights = new Map();
  size = { width: 0, height: 0 };

  /** @param {(selection: Selection) => void} select */
  constructor(select) {
    this.select = select;
    new ResizeObserver(() => {
      this.size = { width: this.root.clientWidth, height: this.root.clientHeight };
    }).observe(this.root);
  }

  /** @param {State} state @param {Selection} selection */
  update(state, selection) {
    while (this.nodes.length > state.nodes.length) this.nodes.pop()?.remove();
    state.nodes.forEach((node, index) => {
      const drawn = this.nodes[index] ?? this.#addNode(index);
      const [x, y] = place(index, state.nodes.length);
      const marks = [node.status, node.isCutOff && "cut-off", node.isDiskFull && "disk-full"];
      const shown = marks.flatMap((mark) => (mark && mark !== "up" ? [mark] : []));
      const isActing = state.notes.at(-1)?.node === index;
      drawn.className = ["node", node.role, ...shown, isActing ? "acting" : ""].join(" ");
      drawn.style.cssText = `left:${x * 100}%;top:${y * 100}%`;
      drawn.ariaPressed = String(!!selection && "node" in selection && selection.node === index);
      const [name, value] = node.facts[0] ?? ["", ""];
      const fact = name === "state" ? word(value) : value && `${word(name)} ${value}`;
      fill(
        /** @type {HTMLElement} */ (drawn.firstElementChild),
        element("b", {}, node.name),
        " ",
        node.role !== "node" && element("span", {}, word(node.role)),
        " ",
        node.status !== "down" && element("small", {}, fact),
        " ",
        shown.length > 0 && element("em", {}, shown.map((mark) => word(mark)).join(" · ")),
      );
    });
    this.#updateFlights(state, selection);
  }

  /** Moves the messages and timers to a time between two steps. @param {State} state @param {number} time */
  animate(state, time) {
    const { width, height } = this.size;
    for (const flight of state.flights) {
      const [fromX, fromY] = place(flight.from, state.nodes.length);
      const [toX, toY] = place(flight.to, state.nodes.length);
      const done = Math.min(1, Math.max(0, (time - flight.sent) / (flight.arrives - flight.sent)));
      const [dx, dy] = [(toX - fromX) * width, (toY - fromY) * height];
      // A message keeps clear of both nodes, and to the right of the opposite direction.
      const length = Math.hypot(dx, dy) || 1;
      const margin = Math.min(0.4, (0.15 * width) / length);
      const along = margin + done * (1 - 2 * margin);
      const x = fromX * width + dx * along - (dy / length) * 12;
      const y = fromY * height + dy * along + (dx / length) * 12;
      const style = this.flights.get(flight.id)?.style;
      style?.setProperty("transform", `translate(${x}px,${y}px) translate(-50%,-50%)`);
    }
    state.nodes.forEach((node, index) => {
      const left = node.timer === null || node.status === "down" ? 0 : node.timer - time;
      const bar = /** @type {HTMLElement} */ (this.nodes[index]?.lastElementChild);
      bar.style.transform = `scaleX(${Math.min(1, Math.max(0, left / TIMER_FULL_MS))})`;
    });
  }

  /** @param {number} index */
  #addNode(index) {
    const click = () => this.select({ node: index });
    const parts = [element("span", { class: "label" }), element("i", { class: "timer" })];
    const drawn = element("button", { type: "button", "data-node": index, click }, ...parts);
    this.root.insertBefore(drawn, this.root.querySelector(".flight"));
    this.nodes.push(drawn);
    return drawn;
  }

  /** @param {State} state @param {Selection} selection */
  #updateFlights(state, selection) {
    const ids = new Set(state.flights.map((flight) => flight.id));
    for (const [id, drawn] of this.flights) {
      if (ids.has(id)) continue;
      drawn.remove();
      this.flights.delete(id);
    }
    for (const { id, from, to, kind } of state.flights) {
      const click = () => this.select({ flight: id });
      const drawn =
        this.flights.get(id) ??
        this.root.appendChild(element("button", { type: "button", "data-flight": id, click }));
      this.flights.set(id, drawn);
      const isRoutine = kind === "Heartbeat" || kind === "AppendReply";
      const isDot = isRoutine || state.flights.length > LABELS_MAX;
      drawn.className = `flight ${isRoutine ? "routine" : ""} ${isDot ? "dot" : ""}`;
      drawn.textContent = isDot ? "" : kind;
      drawn.title = `${kind} ${state.nodes[from]?.name} → ${state.nodes[to]?.name}`;
      drawn.ariaLabel = drawn.title;
      drawn.ariaPressed = String(!!selection && "flight" in selection && selection.flight === id);
    }
  }
}

/**
 * Returns the centre of a node, as fractions of the stage's width and height.
 * @param {number} index
 * @param {number} count
 * @returns {[number, number]}
 */
function place(index, count) {
  const angle = (2 * Math.PI * index) / count;
  const lowest = -Math.cos((2 * Math.PI * Math.floor(count / 2)) / count);
  const widest = Math.sin((2 * Math.PI * Math.round(count / 4)) / count);
  return [
    0.5 + (0.36 * Math.sin(angle)) / widest,
    0.14 + (0.72 * (1 - Math.cos(angle))) / (1 + lowest),
  ];
}
