// Runs the requests of tests/clients/scenarios.py with this client: one JSON line in, one out.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { KvasirError, LockLostError } from "kvasir-client";
import { fromEnv } from "kvasir-client/node";

const client = fromEnv();
const text = (value) => Buffer.from(value.bytes).toString("latin1");
const entryJson = (entry) => ({ values: entry.siblings.map(text).sort(), context: entry.context ?? null, etag: entry.etag ?? null, expires_ms: entry.expires?.getTime() ?? null });
const errorJson = (error) => ({ error: error.name, code: error.code ?? null, may_be_stored: error.mayBeStored });
const union = (texts) => [...new Set(texts.join(" ").split(" "))].filter(Boolean).sort().join(" ");

function convert(fields) {
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => {
    if (["key", "value", "prefix"].includes(name)) return [name, Buffer.from(value, "latin1")];
    if (["ttl", "timeout"].includes(name)) return [`${name}Ms`, value * 1000];
    return [name.replace(/_(.)/g, (_, letter) => letter.toUpperCase()), value ?? undefined];
  }));
}

// Reports when it got the lock, and the last moment at which it still had it.
async function hold(bucket, key, { seconds, cancelAfter, ...options }) {
  if (cancelAfter) options.signal = AbortSignal.timeout(1000 * cancelAfter);
  const span = {};
  let signal;
  await client.lock(bucket, key.toString(), async (lock) => {
    signal = lock.signal;
    span.fence = lock.fence;
    span.start = span.end = Date.now() / 1000;
    for (let now = span.start; now < span.start + seconds && !signal.aborted; now = Date.now() / 1000) {
      if (lock.held) span.end = now;
      await sleep(10);
    }
  }, options).catch((error) => {
    if (error === options.signal?.reason) return (span.cancelled = true);
    if (!(error instanceof LockLostError)) throw error;
    span.lost = signal.aborted;
  });
  return span;
}

async function perform({ op, bucket, key, value, times = 1, ...options }) {
  const found = [];
  switch (op) {
    case "get":
      return entryJson(await client.get(bucket, key, options));
    case "put":
      return client.put(bucket, key, value, options);
    case "delete":
      return client.delete(bucket, key, options);
    case "append": {
      const merge = options.merge ? (siblings) => union(siblings.map(text)) : undefined;
      return { value: text(await client.update(bucket, key, (old) => union([old?.text ?? "", options.word]), { merge })) };
    }
    case "batch":
      return { results: (await client.batch(options.items.map(convert), { sloppy: options.sloppy })).map((one) => (one.error ? errorJson(one.error) : entryJson(one.entry))) };
    case "keys":
      for await (const listed of client.keys(bucket, options)) found.push(text(listed));
      return { keys: found.sort() };
    case "watch":
      for await (const entry of client.watch(bucket, key)) {
        found.push(entryJson(entry).values);
        if (found.at(-1).includes(options.until)) break;
      }
      return { seen: found };
    case "entries":
      for await (const [listed, entry] of client.entries(bucket, options)) found.push([text(listed), entryJson(entry)]);
      return Object.fromEntries(found);
    case "add":
      await Promise.all(Array.from({ length: times }, () => client.update(bucket, key, (old) => String(Number(old?.text ?? 0) + 1), options)));
      return {};
    case "holder":
      return { name: (await client.lockHolder(bucket, key)) ?? null };
    case "hold":
      return hold(bucket, key, options);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const result = await perform(convert(JSON.parse(line))).catch((error) => {
    if (error instanceof TypeError || error instanceof RangeError) return errorJson(new KvasirError(error.message));
    if (!(error instanceof KvasirError)) throw error;
    return errorJson(error);
  });
  console.log(JSON.stringify(result));
}
