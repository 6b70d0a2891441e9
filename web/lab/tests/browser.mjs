// Opens the built page from its file in Chromium, and acts on it as a reader does.

import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { pathToFileURL } from "node:url";

export const PAGE = process.env.ALTHING_LAB_PAGE;
/** Loads a package that `cargo xtask lab` has installed beside the page. */
export const tool = createRequire(join(dirname(PAGE), "tools/index.js"));

export function launch() {
  const search = "command -v chromium-headless-shell || command -v chromium";
  const found = () => execFileSync("sh", ["-c", search], { encoding: "utf8" });
  const executablePath = process.env.CHROMIUM ?? found().trim();
  return tool("playwright-core").chromium.launch({ executablePath, args: ["--disable-gpu"] });
}

export const DESKTOP = { viewport: { width: 1280, height: 720 } };
export const PHONE = { viewport: { width: 390, height: 844 } };

export class Reader {
  /** Errors of the page, and its requests for anything but itself. */
  problems = [];

  /** Unless the options ask for motion, each move of the page ends at once. */
  static async open(browser, link, options = {}) {
    const reader = new Reader();
    const usual = { ...DESKTOP, offline: true, locale: "en-US", reducedMotion: "reduce" };
    const page = await browser.newPage({ ...usual, ...options });
    page.setDefaultTimeout(120_000);
    page.on("pageerror", (error) => reader.problems.push(error.message));
    page.on("console", (it) => it.type() === "error" && reader.problems.push(it.text()));
    page.on("request", (it) => /^(file|blob):/.test(it.url()) || reader.problems.push(it.url()));
    reader.page = page;
    await reader.go(link);
    return reader;
  }

  async go(link) {
    await this.page.goto("about:blank");
    await this.page.goto(`${pathToFileURL(PAGE)}#${link}`);
    await this.rest();
  }

  /** Waits until the page has opened its link, and has arrived. */
  rest() {
    return this.page.waitForSelector('body[data-state="still"]');
  }

  async click(selector) {
    await this.page.click(selector);
    await this.rest();
  }

  text(selector) {
    return this.page.locator(selector).first().innerText();
  }

  count(selector) {
    return this.page.locator(selector).count();
  }

  /** Returns the link of the present moment, without the language. */
  link() {
    return this.page.getAttribute("body", "data-link");
  }

  /** Steps until an element matches, and at most `limit` times. Returns whether one does. */
  stepUntil(selector, limit = 600) {
    const step = async ([selector, limit]) => {
      const { dataset } = document.body;
      for (let left = limit; left > 0 && !document.querySelector(selector);) {
        const before = dataset.link;
        document.getElementById("step").click();
        if (dataset.link !== before || dataset.isOver === "true") left--;
        else await new Promise((resume) => setTimeout(resume, 5));
      }
      return document.querySelector(selector) !== null;
    };
    return this.page.evaluate(step, [selector, limit]);
  }

  /** Selects a node and clicks one of its actions. */
  async act(action, node) {
    await this.page.click(`[data-do="node ${node}"]`);
    await this.#choose(`[data-do="act ${action}.${node}"]`);
  }

  /** Selects the first message of a class, and clicks one of its actions. */
  async actOnMessage(action, kind) {
    await this.page.click(`.flight${kind}:enabled:visible`);
    await this.#choose(`[data-do^="act ${action}."]`);
  }

  async #choose(selector) {
    const before = await this.link();
    await this.page.click(selector);
    await this.page.waitForSelector(`body:not([data-link="${before}"])[data-state="still"]`);
  }
}
