// What only JavaScript can get wrong. tests/clients/languages.py runs this against real nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { Client, LockLostError } from "kvasir-client";
import { fromEnv } from "kvasir-client/node";

const [client, bucket] = [fromEnv(), "javascript"];
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

test("arguments of the wrong type change nothing", async () => {
  const { context } = await client.put(bucket, "k", "old");
  const item = { op: "put", bucket, key: "k", value: "new", context };
  for (const value of [42, true, null, undefined, { a: 1 }, [1], new ArrayBuffer(3), new Uint16Array(1), "\ud800"]) {
    await assert.rejects(client.put(bucket, "k", value, { context }), TypeError);
    await assert.rejects(client.update(bucket, "k", () => value), TypeError);
    await assert.rejects(client.batch([item, { ...item, value }]), TypeError);
    await assert.rejects(client.batch([{ ...item, key: value }]), TypeError);
    await assert.rejects(client.get(bucket, value), TypeError);
  }
  for (const options of [{ ttlMs: NaN }, { ttlMs: "1" }, { ifAbsent: "false" }, 5000]) await assert.rejects(client.put(bucket, "k", "new", options), TypeError);
  for (const options of ["42/", { prefix: 42 }, { prefx: "42/" }]) await assert.rejects(client.keys(bucket, options).next(), TypeError);
  await assert.rejects(client.batch([item], { ttlMs: 1000 }), TypeError);
  assert.equal((await client.get(bucket, "k", { timeoutMs: Infinity, attemptTimeoutMs: 100_000 })).value.text, "old");
  await client.put(bucket, "null", "kept", { ttlMs: null, context: null });
  const { value, expires } = await client.get(bucket, "null");
  assert.deepEqual([value.text, expires], ["kept", undefined]);
});

test("a batch keeps a view's own bytes", async () => {
  const value = Uint8Array.from({ length: 100_000 }, (_, at) => at).subarray(7, -3);
  await client.batch([{ op: "put", bucket, key: "view", value }]);
  assert.deepEqual((await client.batch([{ op: "get", bucket, key: "view" }]))[0].entry.value.bytes, value);
});

test("a blocked event loop ends a lock, but no watch", async () => {
  const slow = fromEnv({ token: () => readFile(process.env.KVASIR_TOKEN_FILE, "utf8"), timeoutMs: 2000 });
  const work = async (lock) => {
    const [{ signal }, watches] = [lock, [client, slow].map((one) => one.watch(bucket, "k").next())];
    block(4000);
    assert.deepEqual([lock.held, signal.aborted], [false, true]);
    await Promise.all(watches);
  };
  await assert.rejects(client.lock(bucket, "lock", work, { ttlMs: 4000 }), LockLostError);
});

test("with the global fetch, a connection that keeps failing is given up", async () => {
  const failing = new Set();
  const server = createServer(({ socket }, response) => {
    if (failing.size < 2) failing.add(socket);
    response.writeHead(failing.has(socket) ? 503 : 200).end("v");
  });
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  assert.equal((await new Client(`127.0.0.1:${server.address().port}`).get(bucket, "k")).value.text, "v");
  server.close();
});

test("a CA bundle that is half written is not used", async (t) => {
  const [folder, original] = [await mkdtemp(`${tmpdir()}/kvasir-`), process.env.KVASIR_CA];
  t.after(() => rm(folder, { recursive: true }));
  const bundle = `${rootCertificates[0]}\n${await readFile(original)}`;
  await writeFile((process.env.KVASIR_CA = `${folder}/ca.crt`), bundle);
  const rotating = fromEnv();
  process.env.KVASIR_CA = original;
  await writeFile(`${folder}/ca.crt`, bundle.slice(0, rootCertificates[0].length + 200));
  assert.equal((await rotating.get(bucket, "k")).value.text, "old");
});
