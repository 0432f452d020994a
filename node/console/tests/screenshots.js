// node tests/screenshots.js FOLDER [PATTERN]: pictures of all or the matching views, healthy and degraded, wide and narrow, light and dark.

import { mkdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { keyView, openPage, press, shows, startBrowser, startCluster } from "./harness.js";
import { mockLargeCluster } from "./large-cluster.js";

const LOOKS = {
  "wide-light": { viewport: { width: 1280, height: 800 }, colorScheme: "light" },
  "wide-dark": { viewport: { width: 1280, height: 800 }, colorScheme: "dark" },
  "narrow-light": { viewport: { width: 390, height: 800 }, colorScheme: "light" },
};
const [folder, pattern = ""] = process.argv.slice(2);
mkdirSync(folder, { recursive: true });
const browser = await startBrowser();
let cluster = await startCluster(["moves.rate=16KiB"], ["--zones", "3"]);

async function shoot(name, view, ready, { before, after } = {}) {
  if (!name.match(pattern)) return;
  for (const [look, options] of Object.entries(LOOKS)) {
    const page = await openPage(browser, cluster.url, options);
    await before?.(page);
    await page.show(view);
    await shows(page, "main", ready);
    await after?.(page);
    await page.screenshot({ path: `${folder}/${name}-${look}.png`, fullPage: true });
    page.problems.forEach((problem) => console.log(name, problem));
    await page.context().close();
  }
}

async function fill() {
  const cart = (...items) => ({ bucket: "carts", key: "cart/42", content_type: "application/json", ttl: "2d", value: JSON.stringify({ user: "ada", items }) });
  await fetch(`${cluster.http(0)}/v1/buckets/redis-0`, { method: "PUT", body: '{"mode": "redis"}' });
  await fetch(`${cluster.http(0)}/v1/buckets/sessions`, { method: "PUT", body: '{"mode": "lastWriteWins", "ttl": 1800}' });
  await cluster.put(Array.from({ length: 900 }, (_, number) => ({ bucket: "sessions", key: `session/${number}`, value: "v".repeat(number * 2) })));
  await cluster.put([cart("milk"), { bucket: "carts", key: "cart/7", value: "tea" }]);
  await cluster.put([cart("bread", "eggs")]);
  for (const end of ["alice pays bob", "bob pays alice \n"]) await cluster.put([{ key: "ledger", value: `${"carol pays dave\n".repeat(3000)}${end}` }]);
  const hash = JSON.stringify({ type: "hash", value: { name: "Ada Lovelace", plan: "team", visits: "1815", avatar: { base64: "/9j/4A==" } } });
  const scores = JSON.stringify({ type: "zset", value: Array.from({ length: 500 }, (_, number) => [`player:${number}`, (number * 7919) % 10007]) });
  await cluster.put([
    { bucket: "redis-0", key: "leaderboard", value: scores, content_type: "application/vnd.kvasir.parts+json" },
    { bucket: "redis-0", key: "user:1", value: hash, content_type: "application/vnd.kvasir.parts+json" },
    { bucket: "redis-0", key: "profile", value: JSON.stringify({ type: "hash", value: { 10: "ten", 9: "nine", "notification-settings:weekly-digest": "on", biography: "She wrote the first program. ".repeat(50) } }), content_type: "application/vnd.kvasir.parts+json" },
    { key: "logo.png", value_b64: "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQ==", content_type: "image/png" },
  ]);
}

let isLoading = true;
async function load() {
  for (let number = 0; isLoading; number++) {
    const url = `${cluster.http(number % 2)}/v1/kv/sessions/session/${number % 900}`;
    await (await fetch(url, number % 5 ? {} : { method: "PUT", body: "v".repeat(900) })).text();
    await sleep(8 + 4 * Math.sin(Date.now() / 9000));
  }
}

async function shootDatacenters() {
  await cluster.stop();
  cluster = await startCluster([], ["--nodes", "6", "--datacenters", "2"]);
  await fetch(`${cluster.http(0)}/v1/buckets/carts`, { method: "PUT", body: '{"r": "local_quorum", "w": "local_quorum"}' });
  await cluster.put([{ bucket: "carts", key: "cart/7", value: "tea" }]);
  const after = (page) => page.press("#dial", "ArrowRight");
  await shoot("sites-overview", "", "Data centers");
  await shoot("sites-ring", "ring", "Owners", { after });
  for (const node of [1, 3, 5]) await cluster.type(`kill ${node}`, /was killed/);
  await shoot("sites-down-overview", "", "dc2Down");
  await shoot("sites-down-ring", "ring", "dc2Down", { after });
  await shoot("sites-down-key", keyView("carts", "cart/7"), "Position");
}

try {
  await fill();
  const loading = load();
  await shoot("ring", "ring", "Owners");
  await shoot("buckets", "buckets", "sessions");
  await shoot("keys", "bucket?bucket=carts", "end of the list");
  await shoot("conflict", keyView("carts", "cart/42"), "Sibling 2", { after: (page) => press(page, "Edit sibling 1") });
  await shoot("hash", keyView("redis-0", "user:1"), "Position");
  await shoot("leaderboard", keyView("redis-0", "leaderboard"), "Position", { after: (page) => press(page, "Highest first") });
  await shoot("search", `${keyView("redis-0", "leaderboard")}&find=player:4`, "Position");
  await shoot("long-hash", keyView("redis-0", "profile"), "Position");
  await shoot("long-conflict", keyView("default", "ledger"), "Position");
  await shoot("top", "top", "Slow requests");
  await shoot("sign-in", "sign-in", "Token");
  for (const [name, isDegraded] of [["large", false], ["large-degraded", true]]) {
    const before = (page) => mockLargeCluster(page, isDegraded);
    await shoot(`${name}-overview`, "", "Nodes", { before });
    await shoot(`${name}-ring`, "ring", "Owners", { before });
  }
  const lastMinute = (page) => press(page, "1 min").then(() => shows(page, ".x", /1\smin ago/));
  await shoot("overview", "", "Nodes", { after: lastMinute });
  await cluster.type("kill 2", /was killed/);
  await shoot("degraded-overview", "", "start it again", { after: lastMinute });
  await shoot("degraded-ring", "ring", "Waiting", { after: (page) => press(page, "Next affected") });
  await shoot("degraded-binary", keyView("default", "logo.png"), "Position");
  isLoading = false;
  await loading;
  await cluster.type("start 2", /is ready/);
  await cluster.type("add", /partition replicas/);
  await shoot("join-ring", "ring", /Running[1-9]/);
  const disconnect = (page) => page.context().setOffline(true).then(() => shows(page, "h1", "not responding"));
  await shoot("silent", "", "Nodes", { after: disconnect });
  await shootDatacenters();
} finally {
  await Promise.all([browser.close(), cluster.stop()]);
}
