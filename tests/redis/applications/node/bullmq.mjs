// A job of BullMQ that is added through one node runs on another. Arguments: the ports.
import assert from "node:assert/strict";
import { once } from "node:events";
import { Queue, Worker } from "bullmq";

const [first, second] = process.argv.slice(2).map((port) => ({ connection: { host: "127.0.0.1", port: Number(port) } }));
const [added] = await Promise.allSettled([new Queue("jobs", first).add("double", 21)]);
const [ran] = await Promise.allSettled([once(new Worker("jobs", async (job) => job.data * 2, second), "completed")]);
assert.equal(added.status, ran.status, "only one of the producer and the worker failed");
if (ran.reason) throw ran.reason;
assert.equal(ran.value[1], 42);
process.exit(0);
