// The overview: whether data is safe and what to do if not, the load, and the nodes.

/** @import { Cluster, Member } from "./cluster.js" */
/** @import { Child, Tone } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { NodeStatus } from "./schema.js" */
import { chart } from "./chart.js";
import { byUrgency, charts, names, nodeState } from "./cluster.js";
import { badge, card, h, icon, redraw, sentence, table } from "./dom.js";
import { count, duration, percent, plural, size } from "./format.js";
import { operations } from "./progress.js";

const FIRST_NODES = 12;
/** As early as `kvasir status` and the alert. */
const CERTIFICATE_WARNING_MS = 14 * 86_400_000;

/** Tone, headline and the word in every page's header. @type {Record<Cluster["status"]["safety"]["verdict"], [Tone, string, string]>} */
export const VERDICTS = {
  safe: ["good", "Your data is safe", "Safe"],
  degraded: ["warn", "Your data is available, but has fewer replicas than it should", "Degraded"],
  unavailable: ["bad", "Some of your data cannot be read or written", "Unavailable"],
  missing: ["bad", "Some of your data has no reachable replica", "Data missing"],
  unformed: ["idle", "This node is not part of a cluster yet", "Not formed"],
};

/** @param {string} text */
const code = (text) => h("code", {}, text);

/** The command that replaces a member, by the empty node at its address if there is one. @param {NodeStatus} lost @param {NodeStatus[]} all */
function replaceCommand(lost, all) {
  const empty = all.find((node) => node.epoch === undefined && node.liveness === "alive" && node.peer === lost.peer);
  return code(`kvasir ring apply replace ${lost.id.slice(0, 8)} --by ${empty?.id.slice(0, 8) ?? "NEW"}`);
}

/** What to do about a node outside any cluster. @param {NodeStatus[]} all @param {string} me @returns {Child} */
function admission(all, me) {
  const members = all.filter((node) => node.epoch !== undefined);
  const lost = members.find((node) => node.peer === all.find(({ id }) => id === me)?.peer);
  if (lost) return ["This node is empty and has a member's address. If the old volume is lost, run ", replaceCommand(lost, all), " against another member."];
  return members.length > 0 ? ["Add this node with ", code(`kvasir ring apply join ${me.slice(0, 8)}`), "."] : ["Form a cluster with ", code("kvasir init"), "."];
}

/** @type {(what: string, expires?: number) => Child} */
function renewal(what, expires = Infinity) {
  const left = expires * 1000 - Date.now();
  return left <= CERTIFICATE_WARNING_MS && `Renew this node's ${what}: it ${left > 0 ? `expires in ${duration(left)}` : "has expired"}.`;
}

/** What to do, most urgent first. @param {Cluster} cluster @returns {Child[]} */
function advice({ status, nodes }) {
  const members = [...nodes.values()].filter((node) => node.member);
  const down = members.filter((node) => node.liveness === "down" || node.liveness === "unheard");
  const unfit = members.filter((node) => node.notServing && !down.includes(node));
  const full = members.filter((node) => node.diskFull && !down.includes(node));
  const { verdict } = status.safety;
  const hasMajority = down.length * 2 < members.length && status.partitions.noQuorum === 0;
  return [
    verdict === "unformed" && admission(status.nodes, status.answeredBy),
    down.length * 2 > members.length && "Check the network of this node first: it sees most of the others as down, and may itself be cut off.",
    down.length > 0 && `Bring back ${names(down)}.${status.partitions.noQuorum === 0 ? "" : " Do not restart the other nodes: that makes it worse."}`,
    down.length > 0 && hasMajority && verdict !== "missing" && ["Only if a volume is lost for good, replace its node: ", replaceCommand(down[0], status.nodes), ". On Kubernetes, delete the pod and its PVC."],
    down.length > 0 && (!hasMajority || verdict === "missing") && ["If their volumes are lost, save what is left with ", code("kvasir backup create DIRECTORY -r one"), ", and restore that or an earlier backup into a new cluster."],
    unfit.length > 0 && [`Check the log and `, code("/readyz?verbose"), ` of ${names(unfit)}, which cannot serve data. A rebuild normally starts by itself.`],
    full.length > 0 && `Free disk space on ${names(full)}, expand the volumes, or add nodes.`,
    status.partitions.sharedMachine > 0 && "Move nodes to separate machines: one machine failure would take two replicas.",
    status.cluster?.restores && ["A restore is unfinished, and its buckets refuse clients. See ", code("kvasir status"), "."],
    status.access?.reloadFailed && "Correct this node's access file. It is invalid, so the previous rules still apply.",
    status.tls?.reloadFailed && "Correct this node's certificate files. They cannot be loaded, so the previous ones are still in use.",
    renewal("certificate", status.tls?.expires),
    renewal("CA certificate", status.tls?.authorityExpires),
    Object.values(status.cluster?.replication ?? {}).reduce((sum, replicas) => sum + replicas, 0) === 1 && "Keep backups: each key has only one replica.",
    status.access?.anonymous && "Before others can reach the client ports, set up access control: clients need no credentials.",
  ].filter(Boolean);
}

/** @param {Cluster} cluster */
function verdict(cluster) {
  const { verdict, sentence: explanation } = cluster.status.safety;
  const [tone, headline] = VERDICTS[verdict];
  const steps = advice(cluster);
  return h(
    `section.verdict.${tone}`,
    { id: "verdict" },
    icon(tone),
    h(
      "div",
      {},
      h("h1", { "aria-live": "polite" }, headline),
      verdict !== "unformed" && h("p", {}, sentence(explanation)),
      steps.length > 0 && [h("h2", {}, "What to do"), h("ul", {}, steps.map((step) => h("li", {}, step)))],
    ),
  );
}

/** @param {Cluster} cluster */
function totals({ status: { cluster, partitions }, activity }) {
  if (!cluster) return null;
  /** @type {(title: string, value: string, unit: string, note: Child) => HTMLElement} */
  const tile = (title, value, unit, note) =>
    h("div", {}, h("dt", {}, title), h("dd.figure", {}, value, h("small", {}, unit)), h("dd.muted", {}, note));
  const down = cluster.members - cluster.membersUp;
  const unusual = [partitions.underReplicated && `${count(partitions.underReplicated)} under-replicated`, partitions.moving && `${count(partitions.moving)} moving`];
  const disk = size(activity.nodes.reduce((sum, node) => sum + node.diskBytes, 0)).split(" ");
  return h(
    "dl.card.tiles",
    {},
    tile("Nodes up", count(cluster.membersUp), `of ${count(cluster.members)}`, down > 0 ? `${count(down)} down` : "None down"),
    tile("Healthy partitions", count(partitions.whole), `of ${count(partitions.total)}`, h("a", { href: "#/ring" }, unusual.filter(Boolean).join(", ") || "See the ring")),
    tile("Replicas", Object.values(cluster.replication).join(" + "), "per key", `r=${cluster.defaults.r}, w=${cluster.defaults.w}`),
    tile("Data on disk", disk[0], disk[1], `On ${plural(activity.nodes.length, "node")}`),
  );
}

/** @param {Cluster} cluster */
function load({ status, activity: { points, stepMs, nodes } }) {
  const silent = (status.cluster?.members ?? 0) - nodes.length;
  /** @type {(step: number, label: string) => HTMLElement} */
  const range = (step, label) => {
    const onclick = () => {
      charts.step = step;
      dispatchEvent(new Event("refresh"));
    };
    return h("button", { "aria-pressed": String(stepMs === step * 1000), onclick }, label);
  };
  const perSecond = (/** @type {number} */ requests) => (requests * 1000) / stepMs;
  return card(
    "Client requests",
    [h("span", {}, silent > 0 ? `Without ${plural(silent, "node")} that did not respond` : "All nodes"), h("div.segments", {}, range(1, "1 min"), range(5, "5 min"), range(60, "1 h"))],
    h(
      "div.charts",
      {},
      chart({ id: "requests", title: "Requests", unit: "per second", stepMs }, points.map((point) => perSecond(point.requests))),
      chart({ id: "errors", title: "Server errors", unit: "per second", stepMs }, points.map((point) => perSecond(point.errors))),
      chart({ id: "latency", title: "Latency, p99", unit: "ms", stepMs }, points.map((point) => point.p99Ms)),
    ),
  );
}

/** @param {Member} node */
function volume({ activity }) {
  if (!activity?.volumeBytes || activity.freeBytes === null) return "–";
  const used = 1 - activity.freeBytes / activity.volumeBytes;
  const meter = h(`progress.${used > 0.85 ? "warn" : "idle"}`, { value: used, "aria-label": `${percent(used)} of the volume is used` });
  return h("div.meter", {}, meter, `${size(activity.freeBytes)} free`);
}

/** @type {(cluster: Cluster, node: Member) => Child[]} */
function row({ status }, node) {
  const hasDatacenters = Object.keys(status.cluster?.replication ?? {}).length > 1;
  const { activity } = node;
  return [
    [h("a.name", { href: `#/ring?node=${node.id}` }, node.name), h("span.sub.mono.wide", {}, `${node.id.slice(0, 8)} · ${node.http}`)],
    [badge(...nodeState(node)), node.forMs !== undefined && h("span.since.muted.wide", {}, `for ${duration(node.forMs)}`)],
    [hasDatacenters && node.datacenter, node.zone].filter(Boolean).join(" / ") || "–",
    node.version || "–",
    activity ? (activity.keys === null ? "counting…" : count(activity.keys)) : "–",
    activity ? size(activity.diskBytes) : "–",
    volume(node),
  ];
}

/** @returns {View} */
export function overview() {
  let showsAll = false;
  const onclick = () => {
    showsAll = !showsAll;
    redraw();
  };
  /** @param {Cluster} cluster */
  const draw = (cluster) => {
    const nodes = byUrgency(cluster);
    const rows = nodes.slice(0, showsAll ? undefined : FIRST_NODES).map((node) => row(cluster, node));
    return [
      verdict(cluster),
      totals(cluster),
      h("div.optional", {}, cluster.operations.length > 0 && operations(cluster)),
      load(cluster),
      card(
        "Nodes",
        nodes.length > FIRST_NODES && h("button", { onclick }, showsAll ? `Show the first ${FIRST_NODES}` : `Show all ${nodes.length}`),
        table("Nodes", ["Node", "State", "Zone", "Version", "Keys.num", "Disk.num", "Volume"], rows),
      ),
    ];
  };
  return { title: "Overview", tab: "", draw };
}
