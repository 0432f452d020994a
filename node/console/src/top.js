// Why the cluster is slow: its slow nodes and requests, and its hottest and largest keys.

/** @import { Cluster } from "./cluster.js" */
/** @import { Child } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { KeyName, SlowRequest, Top, TopNode } from "./schema.js" */
import { call, failure } from "./api.js";
import { nameAndId, nameOf } from "./cluster.js";
import { badge, card, h, redraw, table } from "./dom.js";
import { count, duration, fromBase64, link, moment, percent, printable, shortened, size, utf8 } from "./format.js";
import { message } from "./messages.js";

/** A smaller share of a request's time is not worth naming. */
const SHARE_MIN = 0.05;

/** @param {number} ms */
const millis = (ms) => `${ms < 100 ? ms.toFixed(1) : count(Math.round(ms))}\u00a0ms`;

/** @type {(name: KeyName) => Child} */
function keyCell({ bucket = "", bucketBase64, key = "", keyBase64 }) {
  const name = { bucket: bucketBase64 ? fromBase64(bucketBase64) : utf8(bucket), key: keyBase64 ? fromBase64(keyBase64) : utf8(key) };
  const inBucket = h(key ? "span.since.muted" : "span.muted", {}, printable(name.bucket) || "–");
  return [key && h("a.mono.data", { href: link("key", name) }, shortened(name.key)), inBucket];
}

/** @type {(cluster: Cluster, node: TopNode) => Child[]} */
function nodeRow(cluster, { id, roundTripMs, slow, requests, failure }) {
  const state = failure ? [badge("bad", "No report"), h("span.since.muted", {}, message(failure))] : slow ? badge("warn", "Slow") : badge("good", "OK");
  return [nameAndId(cluster, id), state, roundTripMs === null ? "–" : millis(roundTripMs), failure ? "–" : count(requests)];
}

/** @type {(cluster: Cluster, request: SlowRequest) => Child[]} */
function requestRow(cluster, request) {
  const { queueMs, leaseMs, diskMs, peerMs, leaderMs, loadMs, commitMs, otherMs, peer = "" } = request.spent;
  const all = Object.entries({ Queue: queueMs, Lease: leaseMs, Disk: diskMs, [`Peer ${nameOf(cluster, peer)}`]: peerMs, Leader: leaderMs, Load: loadMs, Commit: commitMs, Other: otherMs });
  const parts = all.filter(([, ms]) => ms > request.durationMs * SHARE_MIN).sort(([, a], [, b]) => b - a);
  return [
    duration(request.agoMs),
    nameOf(cluster, request.node),
    h("span", { title: request.client }, request.api === "http" && "HTTP ", request.command, request.otherCommands > 0 && ` +${count(request.otherCommands)}`),
    keyCell(request),
    count(request.count),
    millis(request.durationMs),
    parts.map(([name, ms], index) => h(index > 0 ? "span.since.muted" : "span", {}, `${name}: ${millis(ms)}`)),
  ];
}

/** @type {(title: string, aside: string, columns: string[], rows: Child[][], empty?: string) => HTMLElement} */
function list(title, aside, columns, rows, empty) {
  return card(title, h("span.wide", {}, aside), rows.length > 0 ? table(title, columns, rows) : h("p.empty", {}, empty));
}

/** @type {(cluster: Cluster, top: Top) => Child[]} */
function lists(cluster, { nodes, hotKeys, largeKeys, slowRequests }) {
  const total = nodes.reduce((sum, node) => sum + node.requests, 0);
  const hot = hotKeys.map((one) => [keyCell(one), count(one.requests), percent(one.requests / total)]);
  const large = largeKeys.map((one) => [keyCell(one), size(one.storedBytes)]);
  const slow = slowRequests.map((one) => requestRow(cluster, one));
  return [
    list("Nodes", "Round trips are from within the data center", ["Node", "State", "Round trip.num", "Requests/min.num.wide"], nodes.map((node) => nodeRow(cluster, node))),
    h(
      "div.columns",
      {},
      list("Hottest keys", "By sampling", ["Key.data", "Requests/min.num", "Share.num"], hot, "No key that you may read stands out."),
      list("Largest keys", "Of those used or scrubbed since the start", ["Key.data", "Size.num"], large, "No key that you may read was found to exceed 4 KiB."),
    ),
    list("Slow requests", "The last minute comes first", ["Ago.num.wide", "Node.wide", "Request", "Key.data", "Count.num.wide", "Slowest.num", "Spent on"], slow, "No request has been slow."),
  ];
}

/** It loads only on demand, so that rows do not move while they are read. @returns {View} */
export function diagnosis() {
  /** @type {(cluster: Cluster) => Child[]} */
  let content = () => [h("p.muted", {}, "Loading…")];
  let loaded = "";
  const load = async () => {
    try {
      const top = /** @type {Top} */ (await call("top"));
      content = (cluster) => lists(cluster, top);
    } catch (error) {
      content = () => [failure("Cannot ask the nodes", error)];
    }
    loaded = moment(Date.now());
    redraw();
  };
  const heading = () => h("div.spread", {}, h("h1", {}, "Top"), h("div.aside", {}, h("span.muted", {}, loaded), h("button", { onclick: load }, "Refresh")));
  return { title: "Top", tab: "top", load, draw: (cluster) => [heading(), ...content(cluster)] };
}
