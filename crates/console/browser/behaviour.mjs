// What an operator sees and does on one engine. The command checks each action's effect.

import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, afterEach, before, test } from "node:test";

import { NODES, Site, see, until } from "./site.mjs";

const MARKUP = `<img class=x src=x onerror=alert(1)>"'</textarea>&amp;`;

let site;
let page;
before(async () => {
  site = await Site.start();
  page = await site.open();
});
afterEach(() => assert.deepEqual(site.problems, []));
after(() => site.stop());

const go = (route, fields) => page.goto(site.link(route, fields));
const row = (text) => page.locator("tbody tr").filter({ hasText: text });
const send = (queue, id, body) => site.run("queue", "send", queue, "--id", id, body);

async function counts(queue) {
  const [{ ready, dead }] = (await site.json("queue", "list", queue)).groups;
  return { ready, dead };
}

async function press(name, within = page) {
  const control = within.locator("button, .button").getByText(name, { exact: true }).first();
  await Promise.all([page.waitForEvent("load"), control.click()]);
}

/** Presses a button that asks first, and confirms its question. */
async function confirm(name, question, { within, typed } = {}) {
  await press(`${name}…`, within);
  await see(page, ".question h2", question);
  if (typed) await page.fill("[name=typed]", typed);
  await press(name);
}

/** Prints how long the open overview takes to show a finding. */
async function appears(context, text) {
  const start = Date.now();
  await see(page, ".findings li", text);
  context.diagnostic(`${text} appears after ${Date.now() - start} ms`);
}

test("each empty page says how to get its first row", async () => {
  await see(page, ".verdict", "Nothing needs attention");
  for (const route of ["locks", "keys", "queues", "jobs", "schedules", "shares", "sagas"]) {
    await go(route);
    await see(page, ".empty code", "althing");
  }
});

test("the overview shows a waiting lock and a dead message without a reload", async (context) => {
  await go("");
  await site.hold("report");
  const waiter = site.spawn("lock", "report");
  await until("it waits", async () => (await site.run("lock", "list", "report")).includes("waits"));
  await appears(context, "report 1 waiter");
  waiter.kill();
  site.spawn("queue", "run", "first", "--", "sh", "-c", "cat >&2; exit 65");
  await send("first", "1", "no such mailbox");
  await until("it is dead", async () => (await counts("first")).dead === 1);
  await appears(context, "first 1 dead message");
  await see(page, ".findings .why", "no such mailbox");
  await until("the waiter is gone", async () => !/waiter/.test(await page.innerText(".findings")));
});

test("an update keeps the search text and the focus, and stops while paused", async () => {
  await go("queues");
  await page.fill("[name=q]", "typed");
  await page.getByRole("link", { name: "first" }).focus();
  await send("before", "1", "x");
  await see(page, "tbody", "before");
  assert.equal(await page.inputValue("[name=q]"), "typed");
  assert.equal(await page.evaluate("document.activeElement.textContent"), "first");
  await page.click("#pause");
  await send("paused", "1", "x");
  const other = await site.open();
  await other.goto(site.link("queues"));
  await see(other, "tbody", "paused");
  await other.close();
  assert.equal(await row("paused").count(), 0);
  await page.click("#pause");
  await see(page, "tbody", "paused");
});

test("a bulk action covers the messages that it has named", async () => {
  for (const [id, reason] of Object.entries({
    a: "full",
    b: "full",
    c: "gone",
    d: "gone",
    e: "odd",
  })) {
    await send("mail", `id-${id}`, reason);
  }
  await site.bury("mail");
  await go("queue", { name: "mail" });
  await press("Replay these…", row("full"));
  await see(page, ".question h2", "Replay 2 dead messages?");
  const question = page;
  page = await site.open();
  await go("queue", { name: "mail" });
  await press("Replay all…");
  await send("mail", "id-late", "full");
  await site.bury("mail");
  await press("Replay all");
  await see(page, "[role=alert]", "there are 6 by now, and not the 5");
  await page.close();
  page = question;
  await press("Replay these");
  await see(page, "#notices", "Replayed 2 messages");
  assert.deepEqual(await counts("mail"), { ready: 2, dead: 4 });
  assert.match(await site.run("queue", "failed", "mail"), /id-late/);
});

test("messages are replayed, cancelled and purged, and a queue is paused", async () => {
  await press("Replay", row("id-c"));
  assert.deepEqual(await counts("mail"), { ready: 3, dead: 3 });
  await confirm("Cancel", "Cancel this message?", { within: row("id-e") });
  assert.doesNotMatch(await site.run("queue", "failed", "mail"), /id-e/);
  await confirm("Replay all", "Replay 2 dead messages?");
  assert.deepEqual(await counts("mail"), { ready: 5, dead: 0 });
  await press("Pause the queue");
  await site.bury("mail");
  assert.deepEqual(await counts("mail"), { ready: 5, dead: 0 });
  await press("Resume");
  await site.bury("mail");
  await see(page, ".button", "Purge dead");
  await confirm("Purge dead", "Delete 5 dead messages?", { typed: "male" });
  assert.deepEqual(await counts("mail"), { ready: 0, dead: 5 });
  await press("Back");
  await confirm("Purge dead", "Delete 5 dead messages?", { typed: "mail" });
  assert.deepEqual(await counts("mail"), { ready: 0, dead: 0 });
  await until("it is logged", () => /purge-dead.*name="mail".*count=5/.test(site.log));
});

test("the command of a bulk action does the same in a shell", async () => {
  for (const id of ["it's", "$(a b)", "other"]) await send("paste", id, id === "other" ? "b" : "a");
  await site.bury("paste");
  await go("queue", { name: "paste" });
  await Promise.all([page.waitForEvent("load"), page.getByRole("link", { name: "65: a" }).click()]);
  assert.doesNotMatch(await page.innerText("main"), /Replay all|Purge dead/);
  await press("Replay these…", row("65: a"));
  site.shell(await page.innerText(".same code"));
  assert.deepEqual(await counts("paste"), { ready: 2, dead: 1 });
});

test("a search and its pages reach messages beyond the first rows", async () => {
  await site.feed("x\n".repeat(1100), "queue", "send", "long", "--lines");
  await send("long", "needle", "the last body");
  await go("queue", { name: "long" });
  const ids = async () => {
    await see(page, "tbody .name", "auto");
    return page.locator("tbody .name").allInnerTexts();
  };
  const first = await ids();
  await press("Next page");
  assert.equal(new Set([...first, ...(await ids())]).size, 100);
  const second = await ids();
  await confirm("Cancel", "Cancel this message?", { within: row(second[0]) });
  await until("the place is kept", async () => (await ids())[0] === second[1]);
  await page.fill("[name=q]", "NEEDLE");
  await press("Search");
  await see(page, ".pager", "1,100 messages");
  await page.click("tbody .name");
  await see(page, "pre", "the last body");
  await go("message", { name: "long", stage: "ready", id: "needle" });
  await see(page, "pre", "the last body");
});

test("a failure leads to its traceback, and is retried now", async () => {
  const task = (order) => JSON.stringify({ task: "charge", args: [order], kwargs: { to: MARKUP } });
  await send("pay", "pay-0", task(0));
  const others = Array.from({ length: 11 }, (_, order) => task(order + 1));
  await site.feed(others.join("\n"), "queue", "send", "pay", "--lines");
  await site.run("queue", "send", "pay", "--id", "planned", "--delay", "1h", "x");
  const script = `test -e fixed || { printf 'a\\n  File "pay.py"\\nKeyError: %s' $$ >&2; false; }`;
  site.spawn("queue", "run", "pay", "--backoff", "1h", "--", "sh", "-c", script);
  await go("");
  await see(page, ".findings li", "12 messages retrying");
  await page.getByRole("link", { name: "charge: KeyError" }).click();
  await see(page, "pre", 'File "pay.py"');
  await go("queue", { name: "pay" });
  await see(page, ".tabs", /Retrying 12\s*Scheduled 1/);
  await see(page, "tbody code", 'charge(7, to="<img');
  writeFileSync(join(site.folder, "fixed"), "");
  await press("Retry now", row("pay-0"));
  await confirm("Retry these now", "Retry 11 messages now?");
  const done = async () => (await site.json("queue", "list", "pay")).groups[0].done;
  await until("they are done", async () => (await done()) === 12);
  const states = { "pay-0": "Done", planned: "Scheduled", no: "never" };
  for (const [id, state] of Object.entries(states)) {
    await page.fill("#find input", id);
    await Promise.all([page.waitForEvent("load"), page.keyboard.press("Enter")]);
    await see(page, "main", state);
  }
  site.spawn("cron", "yearly", "0 0 1 7 *", "--send", "pay");
  await go("schedules");
  await confirm("Run now", "Run an extra tick now?");
  await see(page, ".badge", "Succeeded");
  assert.equal(await done(), 13);
});

test("a link from another site opens its page for a viewer who is signed in", async () => {
  await page.goto(`data:text/html,<a href="${site.link("workers")}">alert</a>`);
  await page.click("a");
  await see(page, "tbody", "yearly");
});

test("a key is saved only over the revision that was edited", async () => {
  const value = async () => (await page.request.get(site.link("download", { name: "a/b" }))).text();
  const save = async (text) => {
    await page.fill("textarea", text);
    await press("Save");
  };
  await go("keys");
  await press("New key");
  await page.fill("[name=name]", "a/b");
  await save("\none\n");
  await press("Edit");
  await press("Save");
  assert.equal(await value(), "\none\n");
  await press("Edit");
  const first = page;
  page = await site.open();
  await go("edit", { name: "a/b" });
  await save("theirs");
  await page.close();
  page = first;
  await save("mine");
  await see(page, "pre", "theirs");
  assert.deepEqual([await value(), await page.inputValue("textarea")], ["theirs", "mine"]);
  await press("Save");
  assert.equal(await value(), "mine");
  await confirm("Delete", "Delete the key a/b?", { typed: "a/b" });
  assert.match(await value(), /no such key/);
  assert.doesNotMatch(site.log, /theirs|mine/);
});

test("a job is retried, cancelled and deleted", async () => {
  const job = async () => (await site.json("job", "list")).jobs.find((it) => it.name === "crunch");
  await assert.rejects(site.run("run", "crunch", "--", "test", "1", "=", ":::", "1", "2", "3"));
  await go("job", { name: "crunch" });
  await confirm("Retry", "Retry 2 failed tasks?");
  assert.deepEqual([(await job()).failed, (await job()).open], [0, 2]);
  await site.run("run", "later", "--detach", "--after", "crunch", "--", "true", ":::", "1");
  await see(page, ".badge", "No worker");
  await confirm("Cancel the job", "with 2 unfinished tasks?");
  assert.equal((await job()).phase, "cancelled");
  await confirm("Delete the job", "with 1 result", { typed: "crunch" });
  assert.equal(await job(), undefined);
  await go("");
  await see(page, ".findings li", "it comes after `crunch`");
});

test("refused rows are retried, and a saga is cancelled and forgotten", async () => {
  await site.sql("INSERT INTO althing_outbox (queue, body, refusal) VALUES ('out', '', 'too big')");
  await site.submitSaga("order-1", "fine", "down");
  await go("");
  await see(page, ".findings li", "No coordinator is running");
  site.spawn("txn", "serve", "--listen", "127.0.0.1:0");
  await confirm("Retry", "Retry 1 refused row?");
  assert.equal(await site.sql("SELECT count(refusal) FROM althing_outbox"), "0");
  await go("saga", { name: "order-1" });
  await confirm("Cancel and undo", "Cancel this transaction?");
  await until("it is undone", async () => /undone/.test(await site.run("txn", "list")));
  await confirm("Forget", "Delete the record", { typed: "order-1" });
  assert.equal(await site.run("txn", "list"), "");
});

test("a saga says if its undoing is what fails", async () => {
  const down = `http://127.0.0.1:${site.service.address().port}/down`;
  await site.feed(JSON.stringify({ steps: [{ do: down, undo: down }] }), "txn", "submit", "stuck");
  await go("saga", { name: "stuck" });
  await see(page, "td", "Do: HTTP status 503");
  await confirm("Cancel and undo", "Cancel this transaction?");
  await see(page, "td", "Undo: HTTP status 503");
  assert.doesNotMatch(await page.innerText("main"), /Retrying|Cancel and undo/);
});

test("a stuck call is retried, redirected and settled", async () => {
  await page.click("button:text('Retry now')");
  await see(page, "main", "Asked for another attempt");
  await page.click("a:text('Correct the address')");
  const moved = `127.0.0.1:${site.service.address().port}/down/new`;
  await page.fill("[name=to]", `http://app:hunter2@${moved}`);
  await page.click("form.question button");
  await see(page, "td", `http://${moved}`);
  await page.click("a:text('Settle by hand')");
  await page.fill("[name=reason]", "paid back in cash");
  await page.click("form.question button");
  await see(page, "main", "settled undo:0: paid back in cash");
  assert.doesNotMatch(await page.content(), /hunter2/);
  assert.match(await site.run("txn", "list"), /stuck\tundone/);
});

test("every page keeps markup as text, hides secrets, and has valid commands", async () => {
  const quoted = `'${MARKUP.replace("'", "''")}'`;
  await site.sql(
    `INSERT INTO althing_outbox (queue, body, refusal) VALUES (${quoted}, '', ${quoted})`,
  );
  await site.sql(`BEGIN; PREPARE TRANSACTION ${quoted}`);
  await site.hold(MARKUP);
  site.spawn("lock", MARKUP);
  site.spawn("elect", "leader", MARKUP);
  writeFileSync(join(site.folder, "file"), "content");
  site.spawn("share", MARKUP, "file");
  const labels = ["--id", MARKUP, "--order-key", MARKUP, "--header", `a=${MARKUP}`];
  await site.run("queue", "send", "odd", ...labels, MARKUP);
  await site.bury("odd");
  const failing = ["sh", "-c", 'echo "$0" >&2; exit 1', ":::", MARKUP];
  await assert.rejects(site.run("run", "odd", "--machine", MARKUP, "--", ...failing));
  await site.run("run", "idle", "--detach", "--", "true", ":::", "1");
  await site.submitSaga("odd", `${MARKUP}?token=hunter2`);
  await site.run("queue", "send", "althing.saga-starts", "hunter2", "--header", "althing-saga=a");
  await go("edit");
  await page.fill("[name=name]", MARKUP);
  await page.fill("textarea", MARKUP);
  await press("Save");
  await go("shares");
  await see(page, "tbody", "Served");
  await go("");
  await see(page, ".findings li", "no worker runs one");

  const [seen, withMarkup, commands] = [new Set([site.link("")]), new Set(), new Set()];
  for (const route of ["keys", "lock", "nothing"])
    seen.add(site.link(route, { name: MARKUP, q: MARKUP }));
  seen.add(site.link("find", { id: MARKUP }));
  // No page links to Althing's own keys, which have the share's secret and the saga's password.
  seen.add(site.link("keys", { q: "althing" }));
  // The browser's own parser reads each page that any link leads to.
  const read = async (link) => {
    const signal = AbortSignal.timeout(60_000);
    let html;
    // With this pause, the page says that a read is still on its way.
    do html = await (await fetch(link, { signal })).text();
    while (html.includes('data-next-ms="300"'));
    const { body } = new DOMParser().parseFromString(html, "text/html");
    const links = [...body.querySelectorAll("a")].map((it) => it.href);
    const shown = [...body.querySelectorAll(".command code")].map((it) => it.textContent);
    return {
      html,
      text: body.textContent,
      links,
      shown,
      isInjected: body.querySelector(".x") !== null,
    };
  };
  for (const link of seen) {
    const { html, text, links, shown, isInjected } = await page.evaluate(read, link);
    assert.ok(!isInjected && !/hunter2|[0-9a-f]{64} [0-9a-f]{64}/.test(html), link);
    for (const command of shown) if (command.startsWith("althing")) commands.add(command);
    if (text.includes(MARKUP)) withMarkup.add(new URL(link).pathname.slice(1));
    for (const next of links) if (!/#|lang=|theme=|download|=long/.test(next)) seen.add(next);
  }
  // An unknown option or argument would be reported before `--help`.
  const server = / --engine | --endpoints | --from | --database /;
  assert.ok(commands.size > 20 && [...commands].every((it) => server.test(it)));
  for (const command of commands) site.shell(command.replace(server, " --help$&"));
  const routes =
    " confirm edit find in-doubt job key keys lock locks message outbox queue saga shares";
  assert.deepEqual([...withMarkup].sort(), routes.split(" "));
});

test("the sign-in form puts the token into no address", async () => {
  const token = new URL(site.url).searchParams.get("token");
  const visitor = await site.browser.newPage();
  const logged = [];
  visitor.on("request", (request) => logged.push(request.url(), request.headers().referer));
  await visitor.goto(site.link("queues", { q: "odd" }));
  await visitor.fill("#token", token);
  await visitor.press("#token", "Enter");
  await visitor.waitForSelector("#notices", { state: "attached" });
  assert.equal(visitor.url(), site.link("queues", { q: "odd" }));
  assert.ok(!logged.join().includes(token));
  await visitor.close();
});

if (Object.keys(NODES).length > 0) {
  test("a killed leader shows, and so does a cluster without one", async (context) => {
    await go("cluster");
    const leader = await row("Leader").locator(".name").innerText();
    await go("");
    await see(page, ".findings li", "odd 1 dead message");
    process.kill(NODES[leader], "SIGKILL");
    await appears(context, `${leader} Does not respond`);
    process.kill(Object.entries(NODES).find(([name]) => name !== leader)[1], "SIGKILL");
    await see(page, ".findings li", "No leader");
    assert.doesNotMatch(await page.innerText("main"), /TLS|closed before/);
    await see(page, "#notices", "Old data");
    await see(page, ".findings li", "odd 1 dead message");
  });
}

test("a page whose console has stopped says that it is old", async () => {
  await go("queues");
  site.console.kill();
  await see(page, "#notices .notice", "The console does not respond");
});
