// Writes the pictures of the manual, and prints the page's speed: `cargo xtask lab --screenshots`.

import { launch, Reader } from "./browser.mjs";

const browser = await launch();

for (const language of ["en", "zh"]) {
  const viewport = { width: 1280, height: 900 };
  const reader = await Reader.open(browser, `scene=raft&lang=${language}`, { viewport });
  await reader.stepUntil('[data-outcome="write 2 pending"]');
  await reader.stepUntil('[data-rule="syncs"]');
  await reader.page.click('[data-node="1"]');
  await reader.page.screenshot({ fullPage: true, path: `docs/images/lab-raft.${language}.png` });
  await reader.page.close();
}
const split = await Reader.open(browser, "scene=3pc-splits");
await split.stepUntil(".violated");
await split.page.locator("#scene").screenshot({ path: "docs/images/lab-split.en.png" });
await split.page.close();

const figures = { "first picture, ms": [], "frames per second": [], "step back at 1,000, ms": [] };
for (let round = 0; round < 5; round++) {
  const { page } = await Reader.open(browser, "scene=raft-five&at=1000");
  const measured = await page.evaluate(async () => {
    const frame = () => new Promise(requestAnimationFrame);
    await frame();
    const first = performance.now();
    document.getElementById("back").click();
    const back = performance.now() - first;
    document.getElementById("play").click();
    const start = await frame();
    for (let count = 1; count < 180; count++) await frame();
    return [first, 180_000 / ((await frame()) - start), back];
  });
  for (const [index, values] of Object.values(figures).entries()) values.push(measured[index]);
  await page.close();
}
for (const [name, values] of Object.entries(figures)) {
  console.log(`${name}: ${values.sort((one, other) => one - other)[2].toFixed(1)}`);
}
await browser.close();
