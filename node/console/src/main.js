// The frame of the console: navigation, polling, and what is shown in place of a view.

/** @import { Cluster } from "./cluster.js" */
/** @import { Child } from "./dom.js" */
/** @import { Whoami } from "./schema.js" */
import { Refused, call, failure, token } from "./api.js";
import { bucket, buckets } from "./buckets.js";
import { POLL, nameOf, readCluster } from "./cluster.js";
import { badge, h, icon, patch } from "./dom.js";
import { asText, duration, fromUrl } from "./format.js";
import { KeyView } from "./key.js";
import { arrive, keepingScroll } from "./memory.js";
import { message, nodeNames, sentence, shortId } from "./messages.js";
import { VERDICTS, overview } from "./overview.js";
import { ring } from "./ring.js";
import { rejection, signInForm, switchTo } from "./session.js";
import { diagnosis } from "./top.js";

/**
 * @typedef {object} View
 * @property {string} title
 * @property {string} [tab] the entry of the navigation that it belongs to
 * @property {boolean} [needsRing]
 * @property {() => unknown} [load] reads what the view shows of buckets and keys; only then does it need access to data
 * @property {() => void} [close] stops what it has under way, when the user leaves
 * @property {(cluster: Cluster) => Child[]} draw
 */

const POLL_EVERY_MS = 2_000;
const THEME = "kvasir.theme";
const TABS = [["", "Overview"], ["ring", "Ring"], ["buckets", "Buckets"], ["top", "Top"]];

/** The result of the last poll, and nothing older. @type {{ me?: Whoami, cluster?: Cluster, error?: unknown }} */
let now = {};
/** @type {{ at: number, node: string } | undefined} */
let lastResponse;
let view = route();
let isLoaded = false;
let polls = 0;
let timer = 0;

/** @returns {View} */
function route() {
  const [path, query = ""] = location.hash.slice(2).split("?");
  const given = new Map(query.split("&").map((pair) => [pair.split("=", 1)[0], pair.slice(pair.indexOf("=") + 1)]));
  const bytes = (/** @type {string} */ name) => fromUrl(given.get(name) ?? "");
  const text = (/** @type {string} */ name) => asText(bytes(name)) ?? "";
  if (path === "ring") return ring(given.get("node") ?? "");
  if (path === "buckets") return buckets();
  if (path === "bucket") return bucket(bytes("bucket"), { prefix: bytes("prefix"), conflicts: bytes("conflicts").length > 0 }, text("cursor"));
  if (path === "key") return new KeyView(bytes("bucket"), bytes("key"), { isReversed: text("reversed") !== "", skip: Math.max(0, parseInt(text("skip")) || 0), find: text("find") });
  if (path === "top") return diagnosis();
  if (path === "sign-in") return { title: "Sign in", draw: () => [signInForm("Sign in", "Enter the admin token or a user's token.")] };
  return overview();
}

async function poll() {
  clearTimeout(timer);
  const number = ++polls;
  // A tab that nobody looks at costs the cluster nothing.
  if (document.hidden) return;
  /** @type {typeof now} */
  const next = {};
  try {
    next.me = /** @type {Whoami} */ (await call("whoami", POLL));
    if (next.me.mayView) next.cluster = await readCluster(next.me, view.needsRing ?? false);
  } catch (error) {
    next.error = error;
  }
  if (number !== polls) return;
  if (next.error instanceof Refused && next.error.problem.code?.match(/^token_(refused|exposed)$/) && token.get()) {
    rejection.error = next.error;
    return switchTo();
  }
  now = next;
  nodeNames.clear();
  if (next.cluster) for (const { id } of next.cluster.status.nodes) nodeNames.set(shortId(id), nameOf(next.cluster, id));
  if (now.cluster) lastResponse = { at: Date.now(), node: nameOf(now.cluster, now.cluster.status.answeredBy) };
  else isLoaded = false;
  timer = setTimeout(poll, POLL_EVERY_MS);
  draw();
}

function silence() {
  const since = lastResponse ? `Its last response was ${duration(Date.now() - lastResponse.at)} ago. ` : "";
  return h(
    "section.card.gate.bad",
    { role: "alert" },
    icon("bad"),
    h("h1", {}, `${lastResponse?.node ?? "This node"} is not responding`),
    h("p", {}, `${since}The state of the cluster is unknown, so no figures are shown. The console keeps trying.`),
    h("p.muted", {}, "The other nodes may be fine. Open /ui/ on the admin port of one, or run ", h("code", {}, "kubectl kvasir ui"), " again."),
  );
}

/** @returns {Child[]} */
function content() {
  const { me, cluster, error } = now;
  if (error !== undefined) return [error instanceof Refused ? failure("The node refused the request", error) : silence()];
  if (!me) return [h("p.muted", {}, "Loading…")];
  if (!cluster) return [signInForm("This cluster is locked", token.get() ? `${me.user} may not view the cluster.` : "Enter the admin token, or the token of a user who may view the cluster.")];
  if (view.load && me.dataRefused) {
    const { detail, hint } = me.dataRefused;
    return [signInForm("Sign in to see data", ["Refused: ", message(detail), ". ", sentence(hint)])];
  }
  return view.draw(cluster);
}

/** @param {string | null} theme */
function setTheme(theme) {
  if (theme) document.documentElement.dataset.theme = theme;
}

function toggleTheme() {
  const isDark = (document.documentElement.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches && "dark")) === "dark";
  localStorage.setItem(THEME, isDark ? "light" : "dark");
  setTheme(localStorage.getItem(THEME));
}

function header() {
  const { me, cluster, error } = now;
  const tabs = TABS.map(([path, title]) => h("a", { href: `#/${path}`, "aria-current": view.tab === path && "page" }, title));
  const verdict = cluster && VERDICTS[cluster.status.safety.verdict];
  const source = h("span.wide", {}, `, says ${lastResponse?.node}`);
  const live = verdict ? badge(verdict[0], h("span", {}, verdict[2], source)) : error !== undefined && badge("bad", "Disconnected");
  const account = token.get() ? [h("span.user", {}, me?.user), h("button", { onclick: () => switchTo() }, "Sign out")]
    : cluster && me?.proof === "nothing" && h("a.button", { href: "#/sign-in" }, "Sign in");
  return h(
    "header.top",
    {},
    h("button.skip", { onclick: () => document.getElementById("main")?.focus() }, "Skip to content"),
    h("a.brand", { href: "#/" }, h("img", { src: "icon.svg", alt: "", width: 22, height: 22 }), "Kvasir", h("span.cluster", {}, cluster?.status.cluster?.clusterName)),
    h("nav", { "aria-label": "Views" }, tabs),
    h("div.aside", {}, h("span.live", {}, live), h("button.square", { "aria-label": "Switch between light and dark", onclick: toggleTheme }, icon("theme")), account),
  );
}

function draw() {
  const app = /** @type {HTMLElement} */ (document.getElementById("app"));
  keepingScroll(() => patch(app, h("div", {}, header(), h("main", { id: "main", tabindex: -1 }, h("div.stack", { id: `view-${view.title}` }, ...content())))));
  document.title = [view.title, now.cluster?.status.cluster?.clusterName, "Kvasir"].filter(Boolean).join(" · ");
  if (!isLoaded && now.cluster && !now.me?.dataRefused) {
    isLoaded = true;
    view.load?.();
  }
}

function open() {
  view.close?.();
  [view, isLoaded] = [route(), false];
  draw();
  for (const form of document.forms) form.reset();
  poll();
}

addEventListener("redraw", draw);
addEventListener("refresh", poll);
addEventListener("hashchange", () => {
  arrive();
  open();
  if (document.activeElement?.tagName !== "INPUT") document.getElementById("main")?.focus({ preventScroll: true });
});
addEventListener("session", () => {
  now = {};
  if (location.hash === "#/sign-in") history.replaceState(history.state, "", "#/");
  open();
});
document.addEventListener("visibilitychange", () => {
  if (Date.now() - (lastResponse?.at ?? 0) > POLL.timeoutMs && now.cluster) now = {};
  draw();
  poll();
});
setTheme(localStorage.getItem(THEME));
arrive();
open();
