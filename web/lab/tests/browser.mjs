// Opens the built page from its file in Chromium, and acts on it as a reader does.

import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { pathToFileURL } from "node:url";

export const PAGE = process.env.ALTHING_LAB_PAGE;
/** Loads a package that `cargo xtask lab` has installed beside the page. */
export const tool = createRequire(join(dirname(PAGE), "tools/index.js"));

export function launch() {
  const found = () => execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" });
  const executablePath = process.env.CHROMIUM ?? found().trim();
  return tool("playwright-core").chromium.launch({ executablePath, args: ["--disable-gpu"] });
}

export class Reader {
  /** Errors of the page, and its requests for anything but itself. */
  problems = [];

  static async open(browser, link, options = {}) {
    const reader = new Reader();
    const viewport = { width: 1280, height: 900 };
    const page = await browser.newPage({ viewport, offline: true, locale: "en-US", ...options });
    page.setDefaultTimeout(120_000);
    page.on("pageerror", (error) => reader.problems.push(error.message));
    page.on("console", (it) => it.type() === "error" && reader.problems.push(it.text()));
    page.on("request", (it) => it.url().startsWith("file:") || reader.problems.push(it.url()));
    reader.page = page;
    await reader.go(link);
    return reader;
  }

  async go(link) {
    await this.page.evaluate(() => document.body?.removeAttribute("data-opened"));
    await this.page.goto(`${pathToFileURL(PAGE)}#${link}`);
    await this.page.waitForSelector("body[data-opened]");
  }

  text(selector) {
    return this.page.locator(selector).first().innerText();
  }

  /** Steps until an element matches, and at most `limit` times. Returns whether one does. */
  stepUntil(selector, limit = 600) {
    const step = ([selector, limit]) => {
      for (let left = limit; left > 0 && !document.querySelector(selector); left--) {
        document.getElementById("step").click();
      }
      return document.querySelector(selector) !== null;
    };
    return this.page.evaluate(step, [selector, limit]);
  }

  /** Selects a node and clicks one of its actions. */
  async act(action, node) {
    await this.page.click(`[data-node="${node}"]`);
    await this.page.click(`[data-action="${action}.${node}"]`);
  }

  /** Selects the newest message with the keyboard, because messages can overlap. */
  async actOnMessage(action) {
    await this.page.locator(".flight").last().press("Enter");
    await this.page.click(`[data-action^="${action}."]`);
  }
}
