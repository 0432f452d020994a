// The console of a cluster with an access file has the rights of the token and no more.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { keyView, press, shows, startBrowser, startCluster, withPage } from "./harness.js";

const folder = mkdtempSync(join(tmpdir(), "kvasir-console-"));
const SECRET = "0123456789abcdef0123456789abcdef0123456789a";
const tokens = [`sha256:${createHash("sha256").update(SECRET).digest("hex")}`];
const tokenOf = (user) => `kv1.${user}.${SECRET}`;
const may = (bucket, ...rights) => [{ bucket, may: rights }];
const USERS = {
  // On the client port, anyone may read everything.
  anonymous: { cluster: "none", grants: may("*", "read") },
  reader: { tokens, cluster: "view", grants: may("cart", "read") },
  writer: { tokens, cluster: "view", grants: may("cart", "read", "write") },
  app: { tokens, grants: may("*", "read", "write") },
};

function setUsers(users) {
  writeFileSync(join(folder, "next"), JSON.stringify({ users }));
  renameSync(join(folder, "next"), join(folder, "access.yaml"));
}

let browser, cluster;
before(async () => {
  setUsers(USERS);
  [browser, cluster] = [await startBrowser(), await startCluster([`access.file=${join(folder, "access.yaml")}`])];
  for (const item of [{ value: "milk" }, { value: "bread" }, { bucket: "payroll", value: "salary" }]) {
    await cluster.put([{ bucket: "cart", key: "42", ...item }], { token: tokenOf("app") });
  }
});
after(async () => {
  await Promise.all([browser?.close(), cluster?.stop()]);
  rmSync(folder, { recursive: true });
});

const onPage = (name, body, expected) => test(name, () => withPage(browser, cluster.url, body, expected));
const readCart = async () => (await fetch(`${cluster.http(1)}/v1/kv/cart/42`)).status;

async function signIn(page, token) {
  await page.getByLabel("Token", { exact: true }).fill(token);
  await page.keyboard.press("Enter");
}

/** What the admin port answers to a batch of one, whatever buttons the page offers. */
async function batch(token, item) {
  const headers = token ? { authorization: `Bearer ${token}` } : {};
  const response = await fetch(new URL("../v1/data/batch", cluster.url), { method: "POST", headers, body: JSON.stringify([{ key: "42", ...item }]) });
  return [await response.json()].flat()[0].code;
}

onPage("without a token, a locked cluster shows no data", async (page) => {
  for (const view of ["", "ring", "buckets", keyView("cart", "42")]) {
    await page.show(view);
    await shows(page, "h1", "This cluster is locked");
    assert.doesNotMatch(await page.content(), /dev-0|milk|payroll/);
  }
  assert.equal(await readCart(), 300, "the client port would answer");
  assert.equal(await batch(null, { op: "get", bucket: "cart" }), "token_required");
});

onPage("an application's token does not open the admin port", async (page) => {
  await page.show("buckets");
  await signIn(page, tokenOf("app"));
  await shows(page, ".gate", "app may not view the cluster");
  assert.equal(await batch(tokenOf("app"), { op: "get", bucket: "cart" }), "not_allowed");
});

onPage("a read-only user sees only its bucket, and cannot write", async (page) => {
  await page.show("buckets");
  await signIn(page, tokenOf("reader"));
  await shows(page, "td a", "cart");
  assert.equal(await page.locator("td a").count(), 1);
  await page.show(keyView("cart", "42"));
  await shows(page, ".notice", "You may not write to this bucket");
  await shows(page, "pre", "milk");
  await shows(page, ".card", "Seeing what each replica holds needs");
  assert.equal(await page.getByRole("button", { name: /Keep|Edit/ }).count(), 0);
  for (const item of [{ op: "put", bucket: "cart", value: "v" }, { op: "delete", bucket: "cart" }, { op: "get", bucket: "payroll" }]) {
    assert.equal(await batch(tokenOf("reader"), item), "not_allowed");
  }
  assert.equal(await readCart(), 300);
  await page.show(keyView("payroll", "42"));
  await shows(page, ".notice", "reader may not read this bucket");
  await press(page, "Sign out");
  await shows(page, "h1", "This cluster is locked");
  assert.equal(await page.evaluate(() => sessionStorage.length + localStorage.length + document.cookie.length), 0);
});

// The browser itself logs each response with status 403.
onPage("a wrong token is refused, a writer resolves, and a revoked token clears the page", async (page) => {
  await page.show(keyView("cart", "42"));
  await signIn(page, "kv1.writer.wrong");
  await shows(page, ".notice", "Not signed in");
  await signIn(page, tokenOf("writer"));
  await press(page, "Keep sibling 1");
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
  assert.equal(await readCart(), 200);
  setUsers({ ...USERS, writer: undefined });
  await shows(page, "h1", "This cluster is locked");
  assert.doesNotMatch(await page.content(), /milk|bread/);
}, /status of 403/);
