// Builds elements. Strings always become text, never markup.

/** @typedef {Node | string | null | false} Child */

/**
 * @param {string} tag An SVG tag has the prefix `svg:`.
 * @param {Record<string, string | number | boolean | EventListener>} attributes
 * @param {Child[]} children
 * @returns {HTMLElement}
 */
export function element(tag, attributes = {}, ...children) {
  const created = tag.startsWith("svg:")
    ? document.createElementNS("http://www.w3.org/2000/svg", tag.slice(4))
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") created.addEventListener(name, value);
    else created.setAttribute(name, String(value));
  }
  created.append(...children.filter((child) => child !== null && child !== false));
  return /** @type {HTMLElement} */ (created);
}

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element ${id}`);
  return found;
}

/**
 * Replaces the children of `parent` if they differ. The element with the same `data-key` keeps the
 * keyboard's focus. Unchanged children stay, so a click that is under way still counts.
 * @param {HTMLElement} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const next = element("div", {}, ...children);
  if (next.innerHTML === parent.innerHTML) return;
  const focused = parent.contains(document.activeElement) ? document.activeElement : null;
  parent.replaceChildren(...next.childNodes);
  if (!focused) return;
  const same = parent.querySelector(`[data-key="${focused.getAttribute("data-key")}"]`);
  const target = same ?? parent.querySelector("button, a");
  if (target instanceof HTMLElement) target.focus({ preventScroll: true });
}

/**
 * @param {string} key
 * @param {string} label
 * @param {() => void} click
 * @param {Record<string, string | boolean>} attributes
 */
export function button(key, label, click, attributes = {}) {
  return element("button", { type: "button", "data-key": key, click, ...attributes }, label);
}
