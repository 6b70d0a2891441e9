// Tests the built page. `crates/lab/tests/page.rs` runs this file.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";

import { Machine } from "../machine.js";
import { CHAPTERS } from "../text/chapters.js";
import { WORDS } from "../text/words.js";
import { launch, PAGE, Reader, tool } from "./browser.mjs";

const html = readFileSync(PAGE, "utf8");
const embedded = (id) => new RegExp(`id="${id}"[^>]*>([^<]*)`).exec(html)[1];
const LINKS = CHAPTERS.flatMap((chapter) => chapter.scenes.map(([link]) => link));
const LEADER = '.leader[data-node="0"]';
const SUCCESSOR = '.leader:not([data-node="0"])';

let browser;
before(async () => {
  browser = await launch();
});
after(() => browser.close());

function browse(name, link, body, options) {
  test(name, async () => {
    const reader = await Reader.open(browser, link, options);
    await body(reader, reader.page);
    assert.deepEqual(reader.problems, []);
    await reader.page.close();
  });
}

test("stepping 100 seeds gives the hashes of the native runs", async () => {
  const machine = await Machine.load(embedded("module"));
  const lines = process.env.ALTHING_LAB_HASHES.split("\n");
  assert.equal(lines.length, 100);
  for (const [link, hash] of lines.map((line) => line.split(" "))) {
    assert.equal(machine.call(`open ${link}&at=end`).traceHash, hash, link);
  }
});

test("random actions break no correct scene, and every step has its words", async () => {
  const [machine, rules] = [await Machine.load(embedded("module")), JSON.parse(embedded("rules"))];
  let seed = 1;
  const pick = (items) => {
    seed = (seed * 48_271) % 2_147_483_647;
    return items[seed % items.length];
  };
  for (const link of LINKS.filter((it) => /^scene=(?!lost-write)/.test(it))) {
    let state = machine.call(`open ${link}`);
    for (let turn = 0; turn < 400; turn++) {
      const actions = [
        ...state.nodes.flatMap((node, index) => node.actions.map((it) => `${it}.${index}`)),
        ...state.flights.map(({ id }) => `${pick(["drop", "delay", "copy"])}.${id}`),
      ];
      // Repairs come first, or every scene would soon stand still.
      const repairs = actions.filter((it) => /^(start|resume|join|free)/.test(it));
      const action = pick(repairs.length > 1 ? repairs : actions);
      state = machine.call(turn % 5 === 4 ? `act ${action}` : "step");
      for (const { rule } of state.notes) assert.ok(rules[rule], rule);
      const words = state.nodes.flatMap((it) => [it.role, ...it.facts.map(([name]) => name)]);
      for (const key of words) assert.ok(WORDS[key], key);
    }
    assert.equal(machine.call(`open ${state.link}`).hash, state.hash, state.link);
    if (!/lock|scene=(3pc|3pc-splits|split)$/.test(link)) {
      assert.deepEqual(
        state.checks.filter((it) => it.violation !== null),
        [],
        state.link,
      );
    }
  }
});

browse("each scene plays", "", async (reader, page) => {
  for (const link of LINKS.filter((it) => !it.startsWith("ring="))) {
    await reader.go(link);
    await page.selectOption("#speed", "1");
    await page.click("#play");
    await page.waitForSelector("#earlier li", { state: "attached" });
    await page.click("#back");
    assert.equal(await reader.text("#error"), "", link);
  }
});

browse("the worked examples end as their chapters say", "", async (reader) => {
  for (const [link, ...selectors] of [
    ["scene=cap", '[data-outcome="peek 1 stale"]', '[data-outcome="read 2 done"]'],
    ["scene=base", '[data-outcome="peek 1 stale"]', '[data-outcome="peek 2 done"]'],
    ["scene=2pc-blocks", '[data-rule="is-in-doubt"]'],
    ["scene=3pc-splits", '.violated[data-check="Agreement"]'],
    ["scene=3pc-quorum", '[data-node="0"].acting:not(.cut-off)', '.holds[data-check="Agreement"]'],
    ["scene=lock", '.violated[data-check="No Stale Write"]'],
    ["scene=lock-fenced", '[data-rule="fences"]', '.holds[data-check="No Stale Write"]'],
    ["scene=saga-refused", '[data-rule="undoes"]', '[data-rule="saga-ends"]'],
    ["scene=paxos-rivals", '[data-rule="adopts-value"]', '[data-rule="learns"]'],
    ["scene=raft", LEADER, '.leader[data-node="1"]', '[data-outcome="write 2 done"]'],
    ["scene=redis-lock", '[data-rule="frees-foreign-lock"]'],
  ]) {
    await reader.go(link);
    for (const selector of selectors) assert.ok(await reader.stepUntil(selector), link + selector);
  }
  await reader.go("ring=example,3");
  assert.match(await reader.text("#shares"), /key1.*100.*to A\.\s+key2.*80.*to A\./s);
  await reader.page.locator("#ring-nodes").press("ArrowRight");
  await reader.page.waitForSelector('body[data-opened="ring=example,4"]');
  assert.match(await reader.text("#shares"), /key1.*100.*to A\.\s+key2.*80.*to D\./s);
});

browse("each fault on a node does what it says", "scene=raft-five", async (reader) => {
  const leads = '[data-rule="commits"]';
  for (const [fault, effect, repair] of [
    ["kill", '[data-rule="lost"]', "start"],
    ["pause", '[data-rule="waits"]', "resume"],
    ["cut", '[data-rule="check-quorum"]', "join"],
    ["fill", '[data-rule="disk-stops"]', "free"],
  ]) {
    await reader.page.click("#reset");
    await reader.page.waitForSelector('#note[data-rule=""]');
    assert.ok((await reader.stepUntil(LEADER)) && (await reader.stepUntil(leads)));
    await reader.act(fault, 0);
    if (fault === "fill") await reader.act("write", 0);
    assert.ok((await reader.stepUntil(effect)) && (await reader.stepUntil(SUCCESSOR)), fault);
    await reader.act(repair, 0);
    assert.ok(await reader.stepUntil('.follower[data-node="0"]'), repair);
  }
});

browse("each fault on a message does what it says", "", async (reader, page) => {
  const clock = async () => Number.parseFloat(await reader.text("#clock"));
  for (const link of ["scene=client-server", "scene=raft-five"]) {
    await reader.go(link);
    assert.ok(await reader.stepUntil(".flight"));
    const [count, start] = [await page.locator(".flight").count(), await clock()];
    await reader.actOnMessage("copy");
    assert.equal(await page.locator(".flight").count(), count + 1);
    await reader.actOnMessage("drop");
    assert.equal(await page.locator(".flight").count(), count);
    await reader.actOnMessage("delay");
    const id = await page.locator(".flight").last().getAttribute("data-flight");
    assert.ok(await reader.stepUntil(`#stage:not(:has([data-flight="${id}"]))`));
    assert.ok((await clock()) > start + 1, "the simulated time includes the delay");
  }
});

browse(
  "a link, stepping back and the slider reproduce the state",
  "scene=raft",
  async (reader, page) => {
    assert.ok(await reader.stepUntil(LEADER));
    await reader.act("cut", 2);
    await reader.actOnMessage("copy");
    await reader.stepUntil("none", 30);
    const [hash, position] = [await reader.text("#hash"), await page.inputValue("#position")];
    await page.waitForURL(new RegExp(`at=${position}&`));
    const other = await Reader.open(browser, new URL(page.url()).hash.slice(1));
    assert.equal(await other.text("#hash"), hash);
    await other.page.close();
    await page.click("#step");
    assert.notEqual(await reader.text("#hash"), hash);
    await page.click("#back");
    assert.equal(await reader.text("#hash"), hash);
    await page.locator("#position").press("Home");
    assert.equal(await page.locator(".cut-off").count(), 0);
    await page.locator("#position").fill(position);
    assert.equal(await reader.text("#hash"), hash);
  },
);

browse("all missions can be won, and none by waiting", "", async (reader, page) => {
  const solutions = {
    "two-leaders": async () => {
      await reader.stepUntil(LEADER);
      await reader.act("pause", 0);
    },
    "lost-write": async () => {
      await reader.stepUntil('[data-rule="learns-commit"]');
      await reader.act("cut", 0);
      await reader.act("write", 0);
      assert.ok(await reader.stepUntil('[data-outcome="write 1 done"]'));
      assert.ok(await reader.stepUntil(SUCCESSOR));
      await reader.act("read", await page.locator(SUCCESSOR).getAttribute("data-node"));
    },
    split: async () => {
      await reader.stepUntil('.flight[title^="PreCommit"]');
      await reader.act("cut", 0);
    },
  };
  for (const [mission, solve] of Object.entries(solutions)) {
    await reader.go(`scene=${mission}`);
    assert.equal(await reader.stepUntil(".won", 150), false);
    await page.click("#reset");
    await page.waitForSelector('#note[data-rule=""]');
    await solve();
    assert.ok(await reader.stepUntil(".won"), mission);
  }
});

browse("a failing seed opens at its violation or assertion", "", async (reader, page) => {
  await reader.go("seed=1&bug=consensus.MiscountsQuorum&at=end");
  assert.ok((await page.locator(".violated").count()) > 0);
  await page.click("#back");
  assert.equal(await page.locator(".violated").count(), 0);
  await reader.go("seed=1&bug=consensus.TruncatesAlways&at=end");
  assert.match(await reader.text("#verdict"), /An assertion in the code fails at step \d+/);
  await reader.go("scene=<b>none</b>");
  assert.match(await reader.text("#error"), /there is no scene/);
  assert.equal(await page.locator("#error b").count(), 0);
});

browse(
  "one click switches the language and keeps the state",
  "scene=cap&at=150",
  async (reader, page) => {
    const hash = await reader.text("#hash");
    assert.doesNotMatch(await reader.text("main"), /\p{Script=Han}/u);
    await page.click("#language");
    assert.equal(await page.getAttribute("html", "lang"), "zh-CN");
    for (const part of ["#title", "#text", "#note p", "#checks", "#nodes", "#play", ".node"]) {
      assert.match(await reader.text(part), /\p{Script=Han}/u, part);
    }
    assert.equal(await reader.text("#hash"), hash);
  },
);

browse("the keyboard alone wins a mission", "scene=two-leaders", async ({ page }) => {
  const pressUntil = async (key, selector) => {
    for (let left = 300; (await page.locator(selector).count()) === 0; left--) {
      assert.ok(left > 0, selector);
      await page.keyboard.press(key);
    }
  };
  await pressUntil("ArrowRight", LEADER);
  await pressUntil("Tab", `${LEADER}:focus`);
  await page.keyboard.press("Enter");
  await pressUntil("Tab", '[data-action="pause.0"]:focus');
  await page.keyboard.press("Enter");
  await pressUntil("ArrowRight", ".won");
});

for (const [name, options] of Object.entries({
  "a desktop": {},
  "a dark phone": { viewport: { width: 360, height: 740 }, colorScheme: "dark" },
})) {
  const check = async (reader, page) => {
    await page.evaluate(tool("axe-core").source);
    for (const link of ["scene=cap&at=150&lang=zh", "scene=paxos&at=4&lang=en", "ring=example,4"]) {
      await reader.go(link);
      const { violations } = await page.evaluate("axe.run()");
      assert.deepEqual(
        violations.map((it) => `${it.id}: ${it.nodes[0].html}`),
        [],
        link,
      );
      assert.ok(await page.evaluate("document.documentElement.scrollWidth <= innerWidth"), link);
    }
  };
  browse(`the page is accessible and fits on ${name}`, "", check, options);
}
