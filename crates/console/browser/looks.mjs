// A shop on a bad night. Checks each page with axe and on a phone, and uses it by keyboard.
// With `ALTHING_SCREENSHOTS=FOLDER`, it also saves each page there.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { tool } from "../../../web/lab/tests/browser.mjs";
import { NODES, Site, see, until } from "./site.mjs";

const FOLDER = process.env.ALTHING_SCREENSHOTS;
const IS_THOROUGH = Boolean(FOLDER || process.env.ALTHING_SOAK);
const PAGES = {
  overview: [""],
  cluster: ["cluster"],
  locks: ["locks"],
  lock: ["lock", { name: "billing/nightly" }],
  keys: ["keys"],
  key: ["key", { name: "config/checkout" }],
  edit: ["edit", { name: "config/checkout" }],
  queues: ["queues"],
  queue: ["queue", { name: "payments" }],
  message: ["message", { name: "payments", id: "pay-4811" }],
  find: ["find", { id: "pay-4811" }],
  workers: ["workers"],
  confirm: ["confirm", { verb: "purge-dead", name: "mail" }],
  jobs: ["jobs"],
  job: ["job", { name: "thumbnails" }],
  schedules: ["schedules"],
  shares: ["shares"],
  outbox: ["outbox"],
  sagas: ["sagas"],
  saga: ["saga", { name: "order-4790" }],
  "in-doubt": ["in-doubt"],
  empty: ["jobs", { q: "x" }],
};
const WIDE = { viewport: { width: 1360, height: 800 } };
const SCREENS = {
  light: WIDE,
  dark: { ...WIDE, colorScheme: "dark", locale: "zh-CN" },
  phone: { viewport: { width: 360, height: 740 }, colorScheme: "dark" },
};

let site;
let isOpen = true;
let traffic;
before(async () => {
  site = await Site.start();
  await Promise.all([addQueues(), addTasks(), addLocksAndKeys(), addJobs(), addTransactions()]);
});
after(async () => {
  isOpen = false;
  try {
    await traffic;
  } finally {
    // Its processes would keep this one from ending.
    await site.stop();
  }
});

async function addQueues() {
  const [full, unknown] = ["552 mailbox is full", "550 no such user"];
  for (const [index, reason] of [
    full,
    full,
    unknown,
    full,
    "template not found",
    unknown,
  ].entries()) {
    await site.run("queue", "send", "mail", "--id", `order-${4811 + 7 * index}`, reason);
  }
  await site.bury("mail");
  await site.feed("{}\n".repeat(1280), "queue", "send", "search-index", "--lines");
  await site.run("queue", "pause", "search-index");
  await site.run("queue", "send", "reminders", "--delay", "3h", "{}");
  site.spawn("queue", "run", "mail", "webhooks", "--slots", "2", "--", "sleep", "0.1");
}

async function addTasks() {
  const send = (queue, id, task, order, kwargs = {}) =>
    site.run("queue", "send", queue, "--id", id, JSON.stringify({ task, args: [order], kwargs }));
  for (let order = 4811; order < 4825; order++)
    await send("payments", `pay-${order}`, order % 5 ? "charge" : "refund", order, { cents: 990 });
  const frames =
    'Traceback (most recent call last):\n  File "shop/pay.py", line 41\n    post(order)';
  const script = `echo "$0"; grep -q refund && echo "KeyError: 'iban'" || echo "$1"; false`;
  const failing = ["sh", "-c", `exec >&2; ${script}`, frames, "GatewayError: 502 Bad Gateway"];
  site.spawn("queue", "run", "payments", "--backoff", "1h", "--", ...failing);
  await send("videos", "film-7", "transcode", 7, { height: 1080 });
  site.spawn("queue", "run", "videos", "--", "sleep", "3600");
}

async function addLocksAndKeys() {
  for (const name of ["billing/nightly", "migrations"]) await site.hold(name);
  for (let count = 0; count < 2; count++) site.spawn("lock", "billing/nightly");
  for (const name of ["api-1", "api-2"]) site.spawn("elect", "scheduler", name);
  const endpoints = process.env.ALTHING_ENGINE.replace("etcd://", "");
  const put = (key, value) => site.run("kv", "put", "--endpoints", endpoints, key, value);
  await put("config/checkout", 'currency = "EUR"\nretries = 3\n');
  for (const name of ["flags/new-cart", "services/api/1"]) await put(name, "on");
}

async function addJobs() {
  const inputs = Array.from({ length: 900 }, (_, index) => `photos/${1000 + index}.jpg\n`).join("");
  writeFileSync(join(site.folder, "photos"), inputs);
  await site.run("run", "export", "--", "true", ":::", "1", "2", "3");
  const script = 'case $0 in *100[25].jpg) echo "not a JPEG file" >&2; exit 1;; esac; sleep 0.6';
  site.spawn(
    "run",
    "thumbnails",
    "--machine",
    "worker-1",
    "-j2",
    "-a",
    "photos",
    "--",
    "sh",
    "-c",
    script,
  );
  site.spawn("work", "--machine", "worker-2", "-j2");
  site.spawn("cron", "report", "30 2 * * *", "--zone", "Europe/Berlin", "--", "true");
  site.spawn("cron", "cleanup", "*/10 * * * * *", "--send", "webhooks");
  site.spawn("share", "model-v7", "photos");
}

async function addTransactions() {
  site.spawn("txn", "serve", "--listen", "127.0.0.1:0");
  await site.submitSaga("order-4788", "stock", "payment", "shipping");
  await site.submitSaga("order-4789", "stock", "refuse/payment");
  await site.submitSaga("order-4790", "stock", "down/payment", "shipping");
  const refusal = "the message has 1800412 bytes, the limit is 1048576";
  await site.sql(
    `INSERT INTO althing_outbox (queue, body, refusal) VALUES ('invoices', '', '${refusal}')`,
  );
  await site.sql("BEGIN; PREPARE TRANSACTION 'transfer-20931'");
}

async function keepSending() {
  for (let round = 0; isOpen; round++) {
    const lines = "{}\n".repeat(Math.round(8 + 7 * Math.sin(round / 3)));
    await site.feed(lines, "queue", "send", round % 3 ? "webhooks" : "mail", "--lines");
    await sleep(600);
  }
}

test("the overview has every kind of trouble", async () => {
  const page = await site.open();
  await see(page, ".summaries", "3 of 3 up");
  const leader = /leader (\w+)/.exec(await page.innerText(".summaries"))[1];
  process.kill(Object.entries(NODES).findLast(([name]) => name !== leader)[1], "SIGKILL");
  // A send that is under way at the kill can fail.
  traffic = keepSending();
  const found = ["Does not respond", "6 dead", "Paused", "2 waiters", "2 failed", "1 refused"];
  for (const text of [...found, "keeps failing", "holding locks"])
    await see(page, ".findings", text);
  await page.close();
});

/** Keeps all pages open, because their charts begin when somebody looks. */
async function watchAll() {
  const page = await site.open();
  const look = () =>
    Promise.all(Object.values(PAGES).map((it) => page.request.get(site.link(...it))));
  for (let beats = 0; beats < 20; beats++) await Promise.all([look(), sleep(2000)]);
  const timer = setInterval(() => look().catch(() => {}), 2000);
  return () => clearInterval(timer);
}

test("every page is accessible, and fits on its screen", async (context) => {
  if (FOLDER) context.after(await watchAll());
  for (const [screen, options] of Object.entries(SCREENS)) {
    const page = await site.open(options);
    // The pages share their style, so two stand for all where there is room.
    const names = IS_THOROUGH || screen === "phone" ? Object.keys(PAGES) : ["overview", "queue"];
    for (const name of names) {
      await page.goto(site.link(...PAGES[name]));
      await until(
        "it is read",
        async () => !/Reading…|正在读取/.test(await page.innerText("main")),
      );
      if (FOLDER)
        await page.screenshot({ path: join(FOLDER, `${name}.${screen}.png`), fullPage: true });
      const widest = "Math.max(document.documentElement.scrollWidth, sidebar.scrollWidth)";
      assert.ok(await page.evaluate(`${widest} <= innerWidth`), name);
      await page.evaluate(tool("axe-core").source);
      const check = "axe.run({ preload: false, resultTypes: ['violations'] })";
      const { violations } = await page.evaluate(check);
      const faults = violations.map((it) => `${it.id}: ${it.nodes[0].html}`);
      assert.deepEqual(faults, [], `${name} on ${screen}`);
    }
    await page.close();
  }
  assert.deepEqual(site.problems, []);
});

test("the keyboard is enough to change the language and the theme, and to replay", async () => {
  const page = await site.open();
  const activate = async (text) => {
    const focused = () => page.evaluate("document.activeElement.innerText");
    for (let tabs = 0; (await focused()) !== text; tabs++) {
      assert.ok(tabs < 100, `the Tab key reaches ${text}`);
      await page.keyboard.press("Tab");
    }
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
  };
  await see(page, ".findings", "6 dead");
  for (const text of ["Dark", "mail", "Replay these…", "Replay these", "中文", "概览"])
    await activate(text);
  await see(page, "td", "已重放 3 条消息");
  assert.equal(await page.evaluate("getComputedStyle(document.body).colorScheme"), "dark");
});
