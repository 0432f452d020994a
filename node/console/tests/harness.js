// A `kvasir dev` cluster and a headless Chromium.
//
// KVASIR is the binary, CHROMIUM the browser and KVASIR_BASE_PORT the first of 400 ports. With CONSOLE_FROM_DISK=1 the
// browser gets the files in src/ instead of the embedded ones, so that a change needs no build.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { chromium } from "playwright-core";

export const KVASIR = process.env.KVASIR ?? fileURLToPath(new URL("../../../target/debug/kvasir", import.meta.url));
const BASE = Number(process.env.KVASIR_BASE_PORT ?? 18100);
/** Every wait is for a condition, so this only bounds a failure. */
const PATIENCE_MS = 60_000;

/** Polls until `check` returns something, and returns that. */
export async function until(what, check) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await sleep(100)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(`timed out waiting for ${what()}`);
}

export async function startCluster(settings = [], options = []) {
  const child = spawn(KVASIR, ["dev", "--base-port", BASE, ...options, ...settings.flatMap((setting) => ["--set", setting])]);
  const exited = once(child, "exit");
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (text) => (output += text));
  const says = (pattern) =>
    until(() => `${pattern} in:\n${output}`, () => {
      assert.equal(child.exitCode, null, output);
      return pattern.exec(output);
    });
  const stop = async () => {
    child.kill("SIGTERM");
    await exited;
  };
  process.on("exit", () => child.kill("SIGTERM"));
  const [, url] = await says(/web console: (\S+)/);
  return {
    url,
    stop,
    pid: child.pid,
    http: (node) => `http://127.0.0.1:${BASE + node}`,
    redisPort: BASE + 300,
    status: async () => (await fetch(new URL("../v1/status", url))).json(),
    /** Types a command, and waits for its response. */
    type(line, response) {
      output = "";
      child.stdin.write(`${line}\n`);
      return says(response);
    },
    /** Writes items in the format of a batch to all replicas. */
    async put(items, { token, w = "all" } = {}) {
      const body = JSON.stringify(items.map((item) => ({ op: "put", bucket: "default", ...item })));
      const headers = token ? { authorization: `Bearer ${token}` } : {};
      const response = await fetch(`${this.http(0)}/v1/batch?w=${w}&timeout=30s`, { method: "POST", body, headers });
      for (const result of await response.json()) assert.equal(result.status, 204, JSON.stringify(result));
    },
  };
}

export function startBrowser() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/** A page in a fresh profile. `page.problems` collects the errors in the browser's console, and requests to other origins. */
export async function openPage(browser, url, options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const { origin } = new URL(url);
  page.problems = [];
  page.on("console", (message) => ["error", "warning"].includes(message.type()) && page.problems.push(message.text()));
  page.on("pageerror", (error) => page.problems.push(String(error)));
  page.on("request", (request) => new URL(request.url()).origin !== origin && page.problems.push(request.url()));
  page.show = (hash) => page.goto(`${url}#/${hash}`);
  if (process.env.CONSOLE_FROM_DISK) {
    await page.route(`${url}*`, async (route) => {
      const name = route.request().url().slice(url.length) || "index.html";
      // The binary gives the headers, and may lack a new script.
      const response = await route.fetch(name.endsWith(".js") ? { url: `${url}main.js` } : {});
      await route.fulfill({ response, body: await readFile(new URL(`../src/${name}`, import.meta.url)) });
    });
  }
  return page;
}

/** Runs a test on a page, which must report no problem but those that match `expected`. */
export async function withPage(browser, url, body, expected = /$^/) {
  const page = await openPage(browser, url);
  try {
    await body(page);
    assert.deepEqual(page.problems.filter((problem) => !expected.test(problem)), []);
  } catch (error) {
    console.error(`the page showed:\n${await page.innerText("body")}\n${page.problems.join("\n")}`);
    throw error;
  } finally {
    await page.context().close();
  }
}

/** Waits until something that matches the selector has this text. */
export const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/** Waits until the overview shows the node's own advice, but for the names that it adds. Numbers are left out, since it may name a duration. */
export function showsNextStep(page, cluster) {
  const letters = (text) => text.toLowerCase().replace(/[^a-z]/g, "");
  return until(() => "the node's advice", async () => {
    const { next } = await cluster.status();
    return next && letters((await page.innerText("#verdict")).replace(/\S+ \(([0-9a-f]{8})\)/g, "$1")).includes(letters(next.text + (next.command ?? "")));
  });
}

/** An error of the node, for a test to answer with. */
export const refusal = { status: 503, code: "any_code", detail: "too few owners responded for `r=quorum`", hint: "run `kvasir status`" };

export const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

export const keyView = (bucket, key) => `key?bucket=${encodeURIComponent(bucket)}&key=${encodeURIComponent(key)}`;
