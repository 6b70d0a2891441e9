// The list of chapters, and the text of the chapter that a link belongs to.

import { byId, element, fill } from "./dom.js";
import { language, say, word } from "./language.js";
import { CHAPTERS } from "./text/chapters.js";

/** Returns the part of a link that names its scene. @param {string} link */
export function sceneOf(link) {
  return link.startsWith("seed=") ? "seed" : (link.split(/[&,]/)[0] ?? "");
}

/** @param {string} link */
export function showArticle(link) {
  const isOpen = (/** @type {string} */ other) => sceneOf(other) === sceneOf(link);
  const chapter = CHAPTERS.find(({ scenes }) => scenes.some(([it]) => isOpen(it))) ?? CHAPTERS[0];
  if (!chapter) return;
  /** @param {string} target @param {string} label @param {boolean} isCurrent */
  const anchor = (target, label, isCurrent) => {
    const href = `#${target}&lang=${language}`;
    return element("a", { href, "data-key": target, "aria-current": isCurrent }, label);
  };
  const chapters = CHAPTERS.map((it) =>
    anchor(it.scenes[0]?.[0] ?? "", say(it.title), it === chapter),
  );
  fill(byId("chapters"), ...chapters);
  fill(byId("scenes"), ...chapter.scenes.map(([it, label]) => anchor(it, say(label), isOpen(it))));
  byId("title").textContent = say(chapter.title);
  document.title = `${say(chapter.title)} · ${word("lab")}`;
  /** @param {string} title @param {import("./types.js").Text[]} texts */
  const section = (title, texts) =>
    texts.length > 0 &&
    element(
      "section",
      { class: title },
      element("h3", {}, word(title)),
      element("ul", {}, ...texts.map((text) => element("li", {}, say(text)))),
    );
  fill(
    byId("text"),
    ...chapter.explanation.map((text) => element("p", {}, say(text))),
    section("experiments", chapter.experiments),
    section("corrections", chapter.corrections),
    section("production", chapter.production ? [chapter.production] : []),
  );
}
