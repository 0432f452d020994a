// The applications of ../jobs.py for Bull, BullMQ and node-resque. Argument: `push` or `work`.
import { appendFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";

const { JOB_LIBRARY, JOB_LOG, JOB_NUMBERS, REDIS_URL } = process.env;
const address = { host: "127.0.0.1", port: Number(new URL(REDIS_URL).port) };
const delayOf = (number) => (number % 10 === 5 ? 2000 : 0);

function record(number) {
  appendFileSync(JOB_LOG, `${number}\n`);
  const marker = `${JOB_LOG}.failed.${number}`;
  if (number % 20 === 0 && !existsSync(marker)) {
    writeFileSync(marker, "");
    throw new Error("planned failure");
  }
}

// These workers would report an error and carry on.
function end(error) {
  console.error(error);
  process.exit(1);
}

async function bull() {
  const { default: Queue } = await import("bull");
  const queue = new Queue("jobs", { redis: address }).on("error", end);
  return {
    add: (number) => queue.add({ number }, { delay: delayOf(number), attempts: 2, backoff: 1000 }),
    work: () => queue.process(5, async (job) => record(job.data.number)),
  };
}

async function bullmq() {
  const { Queue, Worker } = await import("bullmq");
  const queue = new Queue("jobs", { connection: address });
  return {
    add: (number) => queue.add("recorded", { number }, { delay: delayOf(number), attempts: 2, backoff: 1000 }),
    work: () => new Worker("jobs", async (job) => record(job.data.number), { connection: address, concurrency: 5 }).on("error", end),
  };
}

async function resque() {
  const { Queue, Scheduler, Worker } = await import("node-resque");
  const connection = { pkg: "ioredis", ...address };
  // A job is due at a whole second, which must still be ahead when the job is stored.
  const pluginOptions = { Retry: { retryLimit: 2, retryDelay: 2000 } };
  const jobs = { recorded: { plugins: ["Retry"], pluginOptions, perform: async (number) => record(number) } };
  const queue = new Queue({ connection }, jobs).on("error", end);
  await queue.connect();
  async function work() {
    const worker = (_, index) => new Worker({ connection, queues: ["jobs"], name: `test:${process.pid}+${index}`, timeout: 100 }, jobs);
    for (const part of [new Scheduler({ connection, timeout: 200 }), ...Array.from({ length: 5 }, worker)]) {
      await part.on("error", end).connect();
      part.start();
    }
  }
  const add = (number) =>
    delayOf(number) ? queue.enqueueIn(delayOf(number), "jobs", "recorded", [number]) : queue.enqueue("jobs", "recorded", [number]);
  return { add, work };
}

const { add, work } = await { bull, bullmq, "node-resque": resque }[JOB_LIBRARY]();
if (process.argv[2] === "push") {
  for (const line of readFileSync(JOB_NUMBERS, "utf8").trim().split("\n")) await add(Number(line));
  process.exit(0);
}
work();
