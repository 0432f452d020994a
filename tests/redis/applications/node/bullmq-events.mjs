// BullMQ with its producer, its worker and its listener on different nodes. The events are a stream. Arguments: the ports.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { Redis } from "ioredis";

const optionsFor = (port) => ({ connection: { host: "127.0.0.1", port: Number(port) } });
const [producing, working, listening] = process.argv.slice(2).map(optionsFor);
const TIMEOUT = 30_000;

function end(error) {
  console.error(error);
  process.exit(1);
}

async function until(isDone, otherwise) {
  for (const deadline = Date.now() + TIMEOUT; !isDone(); await sleep(20)) assert(Date.now() < deadline, otherwise);
}

const tasks = {
  double: (job) => job.data * 2,
  sum: async (job) => Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value),
  clock: () => Date.now(),
  tick: () => "tick",
  async flaky(job) {
    await job.updateProgress(job.attemptsMade + 1);
    if (job.attemptsMade < 2) throw new Error("planned failure");
    return "done";
  },
};

const queue = new Queue("jobs", { ...producing, streams: { events: { maxLen: 500 } } }).on("error", end);
const early = await queue.add("double", 21);
const [events, seen] = [new QueueEvents("jobs", { ...listening, lastEventId: "0" }).on("error", end), []];
for (const name of ["waiting", "active", "progress", "delayed", "completed", "failed"]) {
  events.on(name, (event) => seen.push({ ...event, name }));
}
new Worker("jobs", async (job) => tasks[job.name](job), working).on("error", end);

// A result must also arrive as an event, because `waitUntilFinished` can read it from the job.
async function history(job) {
  const own = () => seen.filter(({ jobId }) => jobId === job.id).map(({ name }) => name);
  await until(() => ["completed", "failed"].includes(own().at(-1)), `the last event of the job ${job.name} did not arrive`);
  return own().join(" ");
}

assert.equal(await history(early), "waiting active completed");
assert.equal(await early.waitUntilFinished(events, TIMEOUT), 42);

const retried = await queue.add("flaky", null, { attempts: 3 });
assert.equal(await retried.waitUntilFinished(events, TIMEOUT), "done");
assert.equal(await history(retried), "waiting active progress ".repeat(3) + "completed");
const failing = await queue.add("flaky");
await assert.rejects(failing.waitUntilFinished(events, TIMEOUT), /planned failure/);
assert.equal(await history(failing), "waiting active progress failed");

const delayed = await queue.add("clock", null, { delay: 1000 });
assert((await delayed.waitUntilFinished(events, TIMEOUT)) >= delayed.timestamp + 1000, "a delayed job ran early");
assert.equal(await history(delayed), "delayed waiting active completed");

const leaf = (data) => ({ name: "double", queueName: "jobs", data });
const sum = (...children) => ({ name: "sum", queueName: "jobs", children });
const flow = await new FlowProducer(producing).on("error", end).add(sum(sum(leaf(1), leaf(2)), sum(leaf(3), leaf(4)), leaf(5)));
assert.equal(await flow.job.waitUntilFinished(events, TIMEOUT), 30);

const ticks = () => seen.filter(({ returnvalue }) => returnvalue === "tick").length;
await queue.upsertJobScheduler("ticks", { every: 300, limit: 4 }, { name: "tick" });
await until(() => ticks() >= 4, "a repeated job stopped early");
await sleep(1000);
assert.equal(ticks(), 4);

// These write several times as many events as the stream keeps.
for (let round = 0; round < 10; round++) {
  const numbers = Array.from({ length: 40 }, (_, index) => round * 40 + index);
  const jobs = await queue.addBulk(numbers.map((data) => ({ name: "double", data })));
  for (const job of jobs) assert.equal(await history(job), "waiting active completed");
  const results = jobs.map((job) => seen.findLast(({ jobId }) => jobId === job.id).returnvalue);
  assert.deepEqual(results, numbers.map((number) => number * 2));
}
const kept = await new Redis(listening.connection).xlen(queue.toKey("events"));
assert(kept >= 500 && kept < 1000, `the stream has kept ${kept} events instead of about 500`);
process.exit(0);
