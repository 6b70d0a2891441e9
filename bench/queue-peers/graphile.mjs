// graphile-worker's side of `althing-bench queue-peers`, with the settings of its performance page.

import { setTimeout as sleep } from "node:timers/promises";
import { Logger, makeWorkerUtils, run } from "graphile-worker";

const [mode, connectionString] = process.argv.slice(2);
const [count, gap] = process.argv.slice(4).map(Number);
const BATCH = 500;
const payload = { body: "x".repeat(100) };
const logger = new Logger(() => () => {});
const sender = await makeWorkerUtils({ connectionString, logger });
await sender.migrate();

function start(worker, task) {
  const preset = { worker: { connectionString, logger, ...worker } };
  return run({ preset, taskList: { task }, noHandleSignals: true });
}

/** Returns the milliseconds from each send to its handler. */
async function latency() {
  let arrived;
  const runner = await start({ concurrentJobs: 1 }, () => arrived(performance.now()));
  const samples = [];
  while (samples.length < count) {
    await sleep(gap);
    const arrival = new Promise((resolve) => (arrived = resolve));
    const begin = performance.now();
    await sender.addJob("task", payload);
    samples.push((await arrival) - begin);
  }
  await runner.stop();
  return samples;
}

/** Returns the seconds for sending, and for consuming until all outcomes are stored. */
async function throughput() {
  const begin = performance.now();
  for (let sent = 0; sent < count; sent += BATCH) {
    const length = Math.min(BATCH, count - sent);
    await sender.addJobs(Array.from({ length }, () => ({ identifier: "task", payload })));
  }
  const sending = performance.now() - begin;
  await sender.withPgClient((client) => client.query("VACUUM ANALYZE"));
  const settings = {
    concurrentJobs: 24,
    maxPoolSize: 25,
    localQueue: { size: BATCH },
    completeJobBatchDelay: 0,
    failJobBatchDelay: 0,
  };
  const { promise: finished, resolve: finish } = Promise.withResolvers();
  const middle = performance.now();
  let handled = 0;
  const runner = await start(settings, () => void (++handled === count && finish()));
  await finished;
  await runner.stop();
  return [sending / 1000, (performance.now() - middle) / 1000];
}

console.log(JSON.stringify(await (mode === "latency" ? latency() : throughput())));
await sender.release();
