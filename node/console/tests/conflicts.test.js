// A conflict's page marks every difference, and stores what its form shows or nothing.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keyView, press, refusal, shows, startBrowser, startCluster, withPage } from "./harness.js";

let browser, cluster;
before(async () => ([browser, cluster] = [await startBrowser(), await startCluster()]));
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const onPage = (name, body) => test(name, () => withPage(browser, cluster.url, body));
const get = (key) => fetch(`${cluster.http(2)}/v1/kv/default/${key}?r=all`);
const card = (page, text) => page.locator(".siblings .card").filter({ has: page.locator("pre", { hasText: text }) });
const ofSibling = (page, text, name) => card(page, text).getByRole("button", { name });

async function showConflict(page, key, ...items) {
  for (const item of items) await cluster.put([{ key, content_type: "text/plain", ...(typeof item === "string" ? { value: item } : item) }]);
  await page.show(keyView("default", key));
  await shows(page, "h1", key);
  await shows(page, ".siblings", `Sibling ${items.length}`);
}

async function resolve(page) {
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
}

/** Holds back the page's next read or write of a key. `arrived` gives the function that lets it go on. */
async function hold(page, op) {
  let arrive;
  const arrived = new Promise((resolve) => (arrive = resolve));
  await page.route("**/v1/data/batch", async (route) => {
    if (!arrive || route.request().postDataJSON()[0].op !== op) return route.fallback();
    const report = arrive;
    arrive = undefined;
    report(() => route.continue());
  });
  return { arrived };
}

async function twoPolls(page) {
  for (let polls = 0; polls < 2; polls++) await page.waitForResponse(/v1\/status/);
}

onPage("pressing Edit again keeps the draft, and stores it", async (page) => {
  await showConflict(page, "again", "milk", "eggs");
  await press(page, "Edit sibling 1");
  await page.fill("#draft", "milk,eggs");
  await press(page, "Edit sibling 1");
  assert.equal(await page.inputValue("#draft"), "milk,eggs");
  await resolve(page);
  assert.equal(await (await get("again")).text(), "milk,eggs");
});

onPage("pressing Keep again keeps the chosen expiry, and stores it", async (page) => {
  await showConflict(page, "expiry", { value: "milk", ttl: "1h" }, "eggs");
  await ofSibling(page, "milk", /Keep/).click();
  await page.selectOption("#expiry", await page.locator("option", { hasText: "never expires" }).getAttribute("value"));
  await ofSibling(page, "milk", /Keep/).click();
  assert.match(await page.locator("#expiry option:checked").textContent(), /never expires/);
  await resolve(page);
  const stored = await get("expiry");
  assert.deepEqual([await stored.text(), stored.headers.get("x-kvasir-ttl")], ["milk", null]);
});

onPage("JSON is stored with the white space of the box, unless the form says otherwise", async (page) => {
  for (const [key, value, isCompact] of [["spaced", '{"milk": 1}', false], ["compact", '{"milk":1}', true]]) {
    await showConflict(page, key, value, "{}");
    await ofSibling(page, "milk", /Edit/).click();
    const draft = await page.inputValue("#draft");
    assert.equal(draft, isCompact ? '{\n  "milk": 1\n}' : value);
    if (isCompact) await page.getByLabel("Store JSON on one line").uncheck();
    await resolve(page);
    assert.equal(await (await get(key)).text(), draft);
  }
});

for (const [name, leave] of [["Cancel", (page) => press(page, "Cancel")], ["leaving the page", (page) => page.getByRole("link", { name: "Ring" }).click()]]) {
  onPage(`${name} before the write is sent writes nothing`, async (page) => {
    const key = name.split(" ")[0];
    await showConflict(page, key, "milk", "eggs");
    await press(page, "Keep sibling 1");
    const { arrived } = await hold(page, "get");
    await press(page, "Resolve conflict");
    const goOn = await arrived;
    await leave(page);
    await goOn();
    await twoPolls(page);
    assert.equal((await get(key)).status, 300);
  });
}

onPage("once the write is sent, the form can be neither cancelled nor changed", async (page) => {
  await showConflict(page, "sent", { value: "milk", ttl: "1h" }, "eggs");
  await press(page, "Edit sibling 1");
  const { arrived } = await hold(page, "put");
  await press(page, "Resolve conflict");
  const goOn = await arrived;
  for (const name of ["Cancel", "Keep sibling 2", "Edit sibling 2", "Refresh"]) assert.ok(await page.getByRole("button", { name }).isDisabled(), name);
  for (const control of ["#draft", "#expiry"]) assert.ok(!(await page.isEditable(control)), control);
  await goOn();
  await shows(page, ".notice", "The conflict is resolved");
});

onPage("a held Enter neither resolves nor types", async (page) => {
  await showConflict(page, "held", "milk", "eggs");
  for (const name of [/Keep/, /Edit/]) {
    await ofSibling(page, "milk", name).focus();
    for (let repeats = 0; repeats < 3; repeats++) await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    await twoPolls(page);
    assert.equal((await get("held")).status, 300);
  }
  assert.equal(await page.inputValue("#draft"), "milk");
});

onPage("a read that fails is an error, before a resolution and after it", async (page) => {
  await showConflict(page, "unread", "milk", "eggs");
  let [fails, failsAfterWrite] = [true, false];
  await page.route("**/v1/data/batch", (route) => {
    if (route.request().postDataJSON()[0].op === "get" && fails) return route.fulfill({ json: [refusal] });
    fails ||= failsAfterWrite && route.request().postDataJSON()[0].op === "put";
    return route.continue();
  });
  await press(page, "Keep sibling 1");
  await press(page, "Resolve conflict");
  await shows(page, "[role=alert]", /Nothing was written.*too few owners/);
  assert.equal((await get("unread")).status, 300);
  [fails, failsAfterWrite] = [false, true];
  await press(page, "Resolve conflict");
  await shows(page, "[role=alert]", /Your value was written, but.*too few owners/);
  await press(page, "Refresh");
  await shows(page, "[role=alert]", /Cannot read the key.*too few owners/);
  assert.doesNotMatch(await page.innerText("main"), /has no value/);
});

onPage("siblings that only a minority of the owners confirms may be outdated", async (page) => {
  await page.route("**/v1/data/batch", async (route) => route.fulfill({ json: [{ ...(await (await route.fetch()).json())[0], owners: "1/3" }] }));
  await showConflict(page, "minority", "milk", "eggs");
  await shows(page, ".notice", /Too few owners.*may be outdated/);
});

const long = "the same words\n".repeat(3000);
const binary = (last) => ({ value_b64: Buffer.from([...Array(5000).fill(0), last]).toString("base64") });
for (const [index, [name, siblings, marks]] of [
  ["a repeated item", ['{"items":["milk"]}', '{"items":["milk","milk"]}'], [',\n    "milk"']],
  ["swapped words", ["alice pays bob", "bob pays alice"], ["alice", "alice", "bob", "bob"]],
  ["swapped quantities", ['{"milk":1,"eggs":2}', '{"milk":2,"eggs":1}'], ["1", "1", "2", "2"]],
  ["a trailing space", ["milk", "milk "], [" "]],
  ["a trailing line break", ["milk", "milk\n"], ["\n"]],
  ["an invisible character", ["milk", "milk\u200b"], ["\u200b"]],
  ["white space in JSON", ['{"milk":1}', '{"milk": 1}'], [" "]],
  ["a word after 32 KiB", [`${long}milk\n${long}`, `${long}eggs\n${long}`], ["eggs", "milk"]],
  ["a word far down", [`${long.slice(0, 3000)}milk`, `${long.slice(0, 3000)}eggs`], ["eggs", "milk"]],
  ["a byte after 2 KiB", [binary(0xaa), binary(0xbb)], ["aa", "bb"]],
  ["the content type", ["milk", { value: "milk", content_type: "text/csv" }], ["text/csv", "text/plain"]],
].entries()) {
  onPage(`a difference is marked: ${name}`, async (page) => {
    await showConflict(page, `marked-${index}`, ...siblings);
    assert.deepEqual((await page.locator(".siblings mark").allTextContents()).sort(), marks);
    for (const mark of await page.locator(".siblings mark").all()) {
      const { width, y } = await mark.boundingBox();
      assert.ok(width > 4 && y < page.viewportSize().height, "the mark can be seen");
    }
  });
}

onPage("differences that do not fit on the page are announced", async (page) => {
  const text = (word) => `${word}\n${"the same words\n".repeat(50)}`.repeat(200);
  await showConflict(page, "many", text("milk"), text("eggs"));
  for (const word of ["milk", "eggs"]) assert.match(await card(page, word).locator("mark").last().textContent(), /not shown, with more differences/);
});
