// The ring: who owns which partition, which ones need attention, and what is moving.

/** @import { Cluster, Member, Replica } from "./cluster.js" */
/** @import { View } from "./main.js" */
import { byDatacenter, byUrgency, nameAndId, nameOf, nodeState, partitionState, role } from "./cluster.js";
import { badge, card, h, notice, redraw, svg } from "./dom.js";
import { count, percent, plural } from "./format.js";
import { maintenance, operations } from "./progress.js";
import { COLOURS, letter, ringDrawing, strips } from "./ring-drawing.js";

/** @typedef {{ node?: string, partition?: number }} Selection */

/** @type {(cluster: Cluster, node?: Member) => HTMLElement | false} */
export function swatch(cluster, node) {
  return node !== undefined && cluster.nodes.size <= COLOURS && h(`span.swatch.owner${node.index}`, { "aria-hidden": "true" }, letter(node));
}

/** @param {Cluster} cluster @param {string} [selected] the id of a node */
function legend({ status: { partitions }, nodes }, selected = "") {
  /** @type {(tone: string, d: string, text: string) => HTMLElement} */
  const entry = (tone, d, text) => h("li", {}, svg("svg", { viewBox: "0 0 14 14", "aria-hidden": "true" }, svg(`path.mark.${tone}`, { d })), text);
  /** @type {(look: string, text: string) => HTMLElement} */
  const cell = (look, text) => h("li", {}, svg("svg", { viewBox: "0 0 14 14", "aria-hidden": "true" }, svg(`path.cell.${look}`, { d: "M1 1h12v12H1Z" })), text);
  const node = nodes.get(selected);
  const cells = nodes.size > COLOURS ? [node && cell("owner0", `on ${node.name}`), cell("grey2", "on other nodes"), cell("lost", "owner not up")] : partitions.underReplicated > 0 && cell("owner6.hollow", "owner not up");
  return h(
    "ul.legend",
    { id: "legend" },
    cells,
    entry("warn", "M0 5h14v5H0Z", `${count(partitions.underReplicated)} under-replicated`),
    entry("bad", "M2 14L7 0l5 14Z", `${count(partitions.noQuorum)} without quorum`),
    entry("busy", "M7 7h0", `${count(partitions.moving)} moving`),
  );
}

/** @param {Cluster} cluster */
function tracks({ status, partitions }) {
  const groups = byDatacenter(partitions[0].replicas).map(({ name, items }) => `${items.length} in ${name}`);
  return status.datacenters && h("p.legend", { id: "tracks" }, `Replicas, from the outside: ${groups.join(", ")}`);
}

/** @type {(cluster: Cluster, selection: Selection) => HTMLElement} */
function drawing(cluster, selection) {
  const total = cluster.partitions.length;
  const choose = (/** @type {number | undefined} */ index) => {
    selection.partition = index === undefined ? undefined : (index + total) % total;
    redraw();
  };
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    const by = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1, PageUp: Math.ceil(total / 16), PageDown: -Math.ceil(total / 16) }[event.key];
    if (event.key === "Escape") choose(undefined);
    if (!by) return;
    event.preventDefault();
    choose(selection.partition === undefined ? 0 : selection.partition + by);
  };
  const onclick = (/** @type {MouseEvent} */ event) => {
    const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
    const [x, y] = [event.clientX - box.x - box.width / 2, event.clientY - box.y - box.height / 2];
    choose(Math.hypot(x, y) < box.width / 4 ? undefined : Math.floor((Math.atan2(x, -y) / 2 / Math.PI) * total));
  };
  const node = cluster.nodes.get(selection.node ?? "");
  const caption = /** @type {[string, string]} */ (node ? [count(node.partitions), `replicas on ${node.name.slice(0, 18)}`] : [count(total), "partitions"]);
  const slider = { role: "slider", "aria-label": "Partition", "aria-valuemin": 0, "aria-valuemax": total - 1, "aria-valuenow": selection.partition ?? 0 };
  return h("div.dial", { id: "dial", tabindex: 0, ...slider, onkeydown, onclick }, ringDrawing(cluster, selection, caption));
}

/** @type {(cluster: Cluster, selection: Selection) => HTMLElement} */
function details(cluster, selection) {
  const { partitions } = cluster;
  const chosen = partitions[selection.partition ?? -1];
  const affected = partitions.flatMap((partition, index) => (partitionState(partition)[0] === "good" ? [] : [index]));
  const onclick = () => {
    selection.partition = affected.find((index) => index > (selection.partition ?? -1)) ?? affected[0];
    redraw();
  };
  const replica = (/** @type {Replica} */ { owner, successor, isUp }) => {
    const move = successor && (successor === owner ? ", being rebuilt" : ` → ${nameOf(cluster, successor)}`);
    return h("li", {}, swatch(cluster, cluster.nodes.get(owner)), nameOf(cluster, owner), move, !isUp && badge("bad", "Not up"));
  };
  const replicas = byDatacenter(chosen?.replicas ?? []).map(({ name, items }) =>
    h("div.group", {}, cluster.status.datacenters && h("span.muted", {}, name), h("ul.inline", {}, items.map(replica))),
  );
  return h(
    "div.details",
    { id: "partition" },
    h(
      "div",
      { "aria-live": "polite" },
      chosen ? [h("p", {}, h("strong", {}, `Partition ${selection.partition} `), badge(...partitionState(chosen))), replicas]
        : h("p.muted", {}, "One track per replica. Select a partition by click or arrow keys."),
    ),
    affected.length > 0 && h("button", { onclick }, "Next affected"),
  );
}

/** @type {(cluster: Cluster, selection: Selection) => HTMLElement} */
function owners(cluster, selection) {
  const { viewBox, paths } = strips(cluster);
  const isLarge = cluster.nodes.size > COLOURS;
  const nodes = isLarge ? byUrgency(cluster) : [...cluster.nodes.values()];
  const row = (/** @type {Member} */ node) => {
    const onclick = () => {
      selection.node = selection.node === node.id ? undefined : node.id;
      redraw();
    };
    const state = nodeState(node);
    return h(
      "button.owner",
      { "aria-pressed": String(selection.node === node.id), onclick },
      h("span.who", {}, swatch(cluster, node), nameAndId(cluster, node.id), state[0] !== "good" && badge(...state)),
      svg(`svg.strip.owner${isLarge ? 0 : node.index}`, { viewBox, preserveAspectRatio: "none", "aria-hidden": "true" }, svg("path", { d: paths.get(node.id) })),
      h("span.num", {}, percent(node.owned)),
    );
  };
  const { datacenters } = cluster.status;
  const heading = (/** @type {string} */ name) => {
    const datacenter = datacenters?.find((one) => one.name === name);
    return h("h3.who", {}, name, datacenter?.membersUp === 0 && badge("bad", "Down"), datacenter && h("span.muted", {}, role(datacenter)));
  };
  const rows = datacenters ? byDatacenter(nodes).map(({ name, items }) => [heading(name), ...items.map(row)]) : nodes.map(row);
  return card("Owners", "Share of all replicas", h(`div.owners.${isLarge ? "many" : "few"}`, {}, rows));
}

/** @param {string} node the id of the node to select, or empty @returns {View} */
export function ring(node) {
  /** @type {Selection | undefined} */
  let selection;
  /** @param {Cluster} cluster */
  const draw = (cluster) => {
    const about = cluster.status.cluster;
    const title = h("h1", {}, "Ring");
    if (!about) return [title, notice("idle", "There is no ring until the cluster is formed.")];
    if (cluster.partitions.length === 0) return [title, h("p.muted", {}, "Loading…")];
    // A large ring is grey but for the selected node, so one is selected from the start.
    selection ??= { node: node || (cluster.nodes.size > COLOURS ? cluster.status.answeredBy : undefined) };
    const left = card("Partitions", `Epoch ${about.epoch}`, drawing(cluster, selection), tracks(cluster), legend(cluster, selection.node), details(cluster, selection));
    const isLarge = cluster.nodes.size > COLOURS;
    const work = [operations(cluster), maintenance(cluster)];
    return [
      h("div.heading", {}, title, h("p.muted", {}, `${plural(cluster.partitions.length, "partition")} on ${plural(about.members, "node")}`)),
      h("div.columns", {}, left, h("div.stack", {}, owners(cluster, selection), !isLarge && work)),
      isLarge && h("div.columns", {}, work),
    ];
  };
  return { title: "Ring", tab: "ring", needsRing: true, draw };
}
