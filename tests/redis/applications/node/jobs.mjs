// The applications of ../jobs.py for Bull, BullMQ and node-resque. Argument: `push`, `work`, or for BullMQ `unfinished`.
import { once } from "node:events";
import { appendFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { createConnection } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { AbstractConnector } from "ioredis";

const { JOB_FALLBACK_PORTS, JOB_LIBRARY, JOB_LOG, JOB_NUMBERS, JOB_SECONDS, REDIS_URL } = process.env;
const address = { host: "127.0.0.1", port: Number(new URL(REDIS_URL).port) };
const delayOf = (number) => (number % 10 === 5 ? 2000 : 0);

// Returns true only for the first call with this number.
function isFirst(number) {
  const marker = `${JOB_LOG}.failed.${number}`;
  if (existsSync(marker)) return false;
  writeFileSync(marker, "");
  return true;
}

async function record(number) {
  if (number < 0 && isFirst(number)) process.kill(process.pid, "SIGKILL");
  if (JOB_SECONDS > 0) await sleep(JOB_SECONDS * 1000);
  appendFileSync(JOB_LOG, `${number}\n`);
  if (number % 20 === 0 && isFirst(number)) throw new Error("planned failure");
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

// Connects to the first node that accepts, as a TCP balancer would.
class Balanced extends AbstractConnector {
  constructor(options) {
    super(options.disconnectTimeout);
  }

  async connect() {
    for (const port of [address.port, ...JOB_FALLBACK_PORTS.split(" ").map(Number)]) {
      const stream = createConnection({ ...address, port });
      if (await once(stream, "connect").catch(() => false)) return (this.stream = stream);
    }
    throw new Error("no node accepts connections");
  }
}

async function bullmq() {
  const { Queue, Worker } = await import("bullmq");
  const connection = JOB_FALLBACK_PORTS ? { ...address, Connector: Balanced } : address;
  const onError = JOB_FALLBACK_PORTS ? (error) => console.error(String(error)) : end;
  const queue = new Queue("jobs", { connection }).on("error", onError);
  // Where faults are expected, a call that failed is repeated. A job that was accepted is never sent again.
  async function add(number) {
    const options = { jobId: `job${number}`, delay: delayOf(number), attempts: 2, backoff: 1000 };
    for (const deadline = Date.now() + 60_000; ; await sleep(100)) {
      try {
        return await queue.add("recorded", { number }, options);
      } catch (error) {
        if (!JOB_FALLBACK_PORTS || Date.now() > deadline) throw error;
        onError(error);
      }
    }
  }
  // By default, a job fails for good when it loses its second worker.
  const settings = { connection, maxStalledCount: 5 };
  const worker = () => new Worker("jobs", (job) => record(job.data.number), settings).on("error", onError);
  return {
    add,
    // They must outpace the workers, so that jobs are waiting when their node freezes.
    producers: 32,
    work: () => Array.from({ length: 5 }, worker),
    unfinished: () => queue.getJobCountByTypes("waiting", "active", "delayed", "failed"),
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

const { add, producers = 1, work, unfinished } = await { bull, bullmq, "node-resque": resque }[JOB_LIBRARY]();
if (process.argv[2] === "push") {
  // The producers share this iterator.
  const lines = readFileSync(JOB_NUMBERS, "utf8").trim().split("\n").values();
  async function produce() {
    for (const line of lines) await add(Number(line));
  }
  await Promise.all(Array.from({ length: producers }, produce));
  process.exit(0);
}
if (process.argv[2] === "unfinished") {
  console.log(String(await unfinished()));
  process.exit(0);
}
work();
