// A console in Chromium, and the commands that give it something to show.
// `crates/cli/tests/cli/console` starts the servers, and names them in the environment.

import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

import { launch } from "../../../web/lab/tests/browser.mjs";

const { ALTHING, ALTHING_ENGINE, DATABASE } = process.env;
/** The process ID of each node, if the engine is a cluster. */
export const NODES = JSON.parse(process.env.NODES ?? "{}");
const TIMEOUT_MS = 60_000;

export class Site {
  folder = mkdtempSync(join(tmpdir(), "althing-console-"));
  children = [];
  /** Errors of the pages, and their requests to other servers. */
  problems = [];
  log = "";

  static async start() {
    const site = new Site();
    process.on("exit", () => site.kill());
    await site.run("outbox", "init", "--from", DATABASE);
    const databases = ["--outbox", DATABASE, "--database", `bank=${DATABASE}`];
    site.console = site.spawn("console", "--listen", "127.0.0.1:0", "--write", ...databases);
    site.console.stderr.on("data", (text) => {
      site.log += text;
    });
    [site.url] = await once(createInterface(site.console.stdout), "line");
    site.browser = await launch();
    // A service for sagas. It fails at `/down`, and refuses at `/refuse`.
    const status = (path) => ({ down: 503, refuse: 409 })[path.split("/")[1]] ?? 200;
    site.service = createServer((request, response) =>
      response.writeHead(status(request.url)).end(),
    );
    await once(site.service.listen(0, "127.0.0.1"), "listening");
    return site;
  }

  /** Opens a tab that has signed in through the printed address. */
  async open(options = {}) {
    const viewport = { width: 1280, height: 900 };
    const page = await this.browser.newPage({ viewport, locale: "en-US", ...options });
    page.setDefaultTimeout(TIMEOUT_MS);
    const { origin } = new URL(this.url);
    page.on("pageerror", (error) => this.problems.push(error.message));
    page.on("console", (it) => /Content Security/.test(it.text()) && this.problems.push(it.text()));
    page.on("request", (it) => it.url().startsWith(origin) || this.problems.push(it.url()));
    await page.goto(this.url, { waitUntil: "commit" });
    await page.waitForURL(`${origin}/`);
    return page;
  }

  link(route, fields = {}) {
    return `${new URL(this.url).origin}/${route}?${new URLSearchParams(fields)}`;
  }

  /** Starts `althing` in the background. */
  spawn(...words) {
    const child = spawn(ALTHING, words, { cwd: this.folder, detached: true });
    child.stdin.end();
    child.stderr.resume();
    this.children.push(child);
    return child;
  }

  /** Runs `althing`, and returns what it has printed. */
  async run(...words) {
    return this.feed("", ...words);
  }

  async feed(input, ...words) {
    const running = promisify(execFile)(ALTHING, words, { cwd: this.folder, timeout: TIMEOUT_MS });
    running.child.stdin.end(input);
    return (await running).stdout;
  }

  /** Runs a command from a page, which must name its engine itself. */
  shell(script) {
    const env = { PATH: `${dirname(ALTHING)}:/usr/bin:/bin` };
    execFileSync("bash", ["--norc", "-ec", script], { env });
  }

  async json(...words) {
    return JSON.parse(await this.run(words[0], "-o", "json", ...words.slice(1)));
  }

  async sql(statements) {
    const psql = await promisify(execFile)("psql", [DATABASE, "-XAtc", statements]);
    return psql.stdout.trim();
  }

  /** Takes a lock, and returns its process. */
  async hold(name) {
    const holder = this.spawn("lock", name);
    await once(holder.stdout, "data");
    return holder;
  }

  /** Makes the ready messages of `queue` dead, each with its body as the reason. */
  async bury(queue) {
    await until(`${queue} has no ready message`, async () => {
      await this.run(
        "queue",
        "run",
        queue,
        "--wait",
        "300ms",
        "--",
        "sh",
        "-c",
        "cat >&2; exit 65",
      );
      const [{ ready, paused }] = (await this.json("queue", "list", queue)).groups;
      return ready === 0 || paused;
    });
  }

  async submitSaga(id, ...paths) {
    const url = (path) => `http://app:hunter2@127.0.0.1:${this.service.address().port}/${path}`;
    const steps = paths.map((path) => ({ do: url(path), undo: url("undo") }));
    await this.feed(JSON.stringify({ steps }), "txn", "submit", id);
  }

  kill() {
    for (const child of this.children.splice(0)) {
      if (child.exitCode === null && child.signalCode === null) process.kill(-child.pid, "SIGKILL");
    }
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }

  async stop() {
    await this.browser.close();
    this.kill();
    this.service.close();
    this.service.closeAllConnections();
  }
}

if (!ALTHING_ENGINE) throw new Error("run this through `cargo xtask test`");

export async function until(what, isSo) {
  for (const start = Date.now(); !(await isSo()); await sleep(100)) {
    if (Date.now() - start > TIMEOUT_MS) throw new Error(`timed out until ${what}`);
  }
}

/** Waits, without loading the page again, until an element has this text. */
export async function see(page, selector, text) {
  try {
    await page.locator(selector).filter({ hasText: text }).first().waitFor();
  } catch {
    throw new Error(`no ${selector} has ${text}:\n${await page.innerText("body")}`);
  }
}
