// Connects the address, the controls and the keyboard to the player and the pictures.

import { sceneOf, showArticle } from "./article.js";
import { byId } from "./dom.js";
import { language, setLanguage, word } from "./language.js";
import { machineFor } from "./machine.js";
import { updatePanels } from "./panels.js";
import { Player } from "./player.js";
import { drawRing, ringLink } from "./ring.js";
import { Stage } from "./stage.js";

const FIRST_LINK = "scene=client-server";
/** Browsers limit how often a page may replace its address. */
const ADDRESS_INTERVAL_MS = 400;

let link = FIRST_LINK;
/** @type {Player | null} */
let player = null;
/** @type {import("./types.js").Selection} */
let selection = null;
let addressTimer = 0;

const slider = /** @type {HTMLInputElement} */ (byId("position"));
const speed = /** @type {HTMLSelectElement} */ (byId("speed"));
const stage = new Stage((selected) => {
  selection = selected;
  player?.pause();
  draw();
  byId("actions").querySelector("button")?.focus({ preventScroll: true });
});

async function openAddress() {
  clearTimeout(addressTimer);
  addressTimer = 0;
  const address = location.hash.slice(1).replaceAll(/%2C/gi, ",");
  const chosen = /lang=(en|zh)/.exec(address)?.[1];
  setLanguage(chosen === "zh" || chosen === "en" ? chosen : language);
  const opening = address.replace(/&?lang=\w*/, "") || FIRST_LINK;
  [link, player, selection] = [opening, null, null];
  showTexts();
  await show(opening);
}

/** @param {string} opening */
async function show(opening) {
  const isRing = opening.startsWith("ring=");
  let error = "";
  try {
    const machine = await machineFor(opening);
    // Another link was opened while the module loaded.
    if (link !== opening) return;
    if (isRing) drawRing(machine, opening);
    else player = new Player(machine, opening, draw);
    // A drawn run has messages a hundred times as fast as a scene.
    speed.value = sceneOf(opening) === "seed" ? "0.005" : "0.25";
    if (player) player.speed = Number(speed.value);
  } catch (cause) {
    error = word("cannot-open", { cause: cause instanceof Error ? cause.message : String(cause) });
  }
  byId("error").textContent = error;
  byId("ring").hidden = !isRing || !!error;
  byId("scene").hidden = !player;
  draw();
  document.body.dataset.opened = opening;
}

function showTexts() {
  for (const labelled of document.querySelectorAll("[data-word]")) {
    labelled.textContent = word(labelled.getAttribute("data-word") ?? "");
  }
  for (const labelled of document.querySelectorAll("[data-label]")) {
    labelled.ariaLabel = word(labelled.getAttribute("data-label") ?? "");
  }
  byId("language").lang = language === "zh" ? "en" : "zh-CN";
  showArticle(link);
}

function draw() {
  if (!player) return;
  const { state, isPlaying } = player;
  link = state.link;
  stage.update(state, selection);
  stage.animate(state, player.time);
  updatePanels(player, selection);
  byId("play").textContent = word(isPlaying ? "pause" : "play");
  // A screen reader cannot keep up with a playing scene.
  byId("note").ariaLive = isPlaying ? "off" : "polite";
  slider.max = String(Math.max(player.farthest, 1));
  slider.value = String(state.position);
  byId("clock").textContent = `${(state.now / 1000).toFixed(3)} s`;
  addressTimer ||= window.setTimeout(saveAddress, isPlaying ? ADDRESS_INTERVAL_MS : 0);
}

function saveAddress() {
  addressTimer = 0;
  history.replaceState(null, "", `#${link}&lang=${language}`);
}

/** @param {number} before @param {number} now */
function frame(before, now) {
  requestAnimationFrame((next) => frame(now, next));
  if (!player) return;
  player.advance(now - before);
  const isCalm = matchMedia("(prefers-reduced-motion: reduce)").matches;
  stage.animate(player.state, isCalm ? player.state.now : player.time);
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const target = /** @type {HTMLElement} */ (event.target);
  if (event.altKey || event.ctrlKey || event.metaKey || target.closest("input, select")) return;
  if (event.key === "ArrowRight") player?.move("step");
  else if (event.key === "ArrowLeft") player?.move("back");
  else if (event.key === " " && !target.closest("button, summary")) player?.toggle();
  else return;
  event.preventDefault();
}

byId("play").onclick = () => player?.toggle();
byId("step").onclick = () => player?.move("step");
byId("back").onclick = () => player?.move("back");
byId("reset").onclick = () => {
  link = link.replace(/&(do|at)=[^&]*/g, "");
  selection = null;
  show(link);
};
slider.oninput = () => player?.seek(Number(slider.value));
speed.onchange = () => Object.assign(player ?? {}, { speed: Number(speed.value) });
byId("ring").oninput = () => {
  link = ringLink(link);
  saveAddress();
  show(link);
};
byId("language").onclick = () => {
  setLanguage(language === "zh" ? "en" : "zh");
  showTexts();
  saveAddress();
  if (player) draw();
  else show(link);
};
addEventListener("keydown", onKey);
addEventListener("hashchange", openAddress);
requestAnimationFrame((now) => frame(now, now));
openAddress();
