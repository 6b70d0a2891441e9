// Fetches the page again when the server says so, and merges it into the document. Links and forms
// work without this script.

/** @type {{ morph(old: Element, next: Element, options: object): void }} */
const idiomorph = Reflect.get(window, "Idiomorph");
/** Its classes are the script's state, because an update replaces only the body. */
const root = document.documentElement;
const RETRY_MS = 2000;
const TIMEOUT_MS = 5000;

let received = new Date();
let timer = 0;
let isFetching = false;

/** @param {number} [pause] */
function schedule(pause) {
  clearTimeout(timer);
  const next = document.body.dataset.nextMs;
  if (next !== undefined) timer = setTimeout(update, pause ?? Number(next));
}

const isWanted = () => !document.hidden && !root.classList.contains("paused");

async function update() {
  if (isFetching || !isWanted()) return;
  isFetching = true;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    // The console has restarted with another token, and its own page asks for that.
    if (response.status === 401) return location.reload();
    if (!response.ok) throw new Error(response.statusText);
    const next = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!next.getElementById("liveness")) throw new Error("this is a page of a proxy");
    // A row must not move between the press and the release of a button.
    if (document.querySelector("a:active, button:active")) return schedule(300);
    if (isWanted()) merge(next);
    schedule();
  } catch {
    root.classList.add("lost");
    document.getElementById("received")?.replaceChildren(received.toLocaleString(root.lang));
    schedule(RETRY_MS);
  } finally {
    isFetching = false;
  }
}

/** @param {Document} next */
function merge(next) {
  // What the viewer types, opens or has just copied stays as it is.
  const callbacks = {
    /** @param {Node} old */
    beforeNodeMorphed: (old) => !(old instanceof Element && old.matches("[role=search], .copied")),
    /** @param {string} name */
    beforeAttributeUpdated: (name) => name !== "open",
  };
  idiomorph.morph(document.body, next.body, { callbacks });
  document.title = next.title;
  received = new Date();
  root.classList.remove("lost");
}

/** @param {HTMLElement} button */
async function copy(button) {
  const code = button.previousElementSibling;
  if (!code || button.classList.contains("copied")) return;
  // The selection remains for Ctrl-C if the browser withholds the clipboard.
  getSelection()?.selectAllChildren(code);
  await navigator.clipboard.writeText(code.textContent ?? "");
  const label = button.textContent;
  button.classList.add("copied");
  button.textContent = button.dataset.copied ?? label;
  setTimeout(() => {
    button.classList.remove("copied");
    button.textContent = label;
  }, 1500);
}

document.addEventListener("click", ({ target }) => {
  const button = target instanceof Element ? target.closest("button") : null;
  if (button?.id === "pause") {
    root.classList.toggle("paused");
    schedule(0);
  } else if (button?.classList.contains("copy")) {
    copy(button).catch(() => {});
  }
});
document.addEventListener("visibilitychange", () => schedule(0));
root.classList.add("scripted");
schedule();
