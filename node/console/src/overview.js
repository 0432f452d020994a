// The overview: whether data is safe and what to do if not, the load, and the nodes.

/** @import { Cluster, Member } from "./cluster.js" */
/** @import { Child, Tone } from "./dom.js" */
/** @import { View } from "./main.js" */
/** @import { Datacenter } from "./schema.js" */
import { clusterNow } from "./api.js";
import { chart } from "./chart.js";
import { byUrgency, chartStep, datacenterState, names, nodeState, role } from "./cluster.js";
import { badge, card, h, icon, redraw, table } from "./dom.js";
import { count, duration, percent, plural, size } from "./format.js";
import { sentence, shortId } from "./messages.js";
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

/** The last line of `kvasir status`. @param {{ text: string, command?: string }} next */
const nextStep = ({ text, command }) => (command ? [sentence(text, ": "), h("code.command", {}, command)] : sentence(text));

/** @type {(what: string, expires?: number) => Child} */
function renewal(what, expires = Infinity) {
  const left = expires * 1000 - clusterNow();
  return left <= CERTIFICATE_WARNING_MS && `Renew this node's ${what}: it ${left > 0 ? `expires in ${duration(left)}` : "has expired"}.`;
}

/** What to do: the node's advice, then the subjects that it leaves out. @param {Cluster} cluster @returns {Child[]} */
function advice({ status, nodes }) {
  const members = [...nodes.values()].filter((node) => node.member);
  const down = members.filter((node) => node.liveness === "down" || node.liveness === "unheard");
  const unfit = members.filter((node) => node.notServing && node.notServing !== "needsRebuild" && !down.includes(node));
  return [
    down.length * 2 > members.length && "Check the network of this node first: it sees most of the others as down, and may itself be cut off.",
    status.next && nextStep(status.next),
    unfit.length > 0 && ["Check the log and ", code("/readyz?verbose"), ` of ${names(unfit)}, which cannot serve data.`],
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

/** @type {(title: string, value: string, unit: string, note: Child) => HTMLElement} */
const tile = (title, value, unit, note) => h("div", {}, h("dt", {}, title), h("dd.figure", {}, value, h("small", {}, unit)), h("dd.muted", {}, note));

/** @param {Cluster} cluster */
function totals({ status: { cluster, partitions }, activity }) {
  if (!cluster) return null;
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

/** @param {Cluster} cluster @returns {Child} */
function journal({ status: { journal }, nodes }) {
  if (!journal) return null;
  const { leader, acceptors, takeovers } = journal;
  const name = (/** @type {string} */ id) => nodes.get(id)?.name ?? shortId(id);
  return h(
    "dl.card.tiles",
    { id: "journal" },
    tile("Redis leader", leader ? name(leader.node) : "None", "", `Journal on ${acceptors.map(name).join(", ")}`),
    tile("Takeovers", count(takeovers), "", "Since this node started"),
    tile("Unstored keys", leader ? count(leader.unstoredKeys) : "–", "", "Committed, not yet at their owners"),
    tile("Journal size", leader ? size(leader.journalBytes) : "–", "", "At the leader"),
  );
}

/** @param {Datacenter} datacenter @param {Datacenter[]} all */
function site(datacenter, all) {
  const { name, members, membersUp, ifLost } = datacenter;
  // The forecast assumes that all other nodes are up.
  const condition = all.some((other) => other !== datacenter && other.membersUp < other.members) ? "once the others are fully up: without it" : "without it";
  return h(
    "li.site",
    {},
    h("div.who", {}, h("strong", {}, name), badge(...datacenterState(datacenter))),
    h("p.muted", {}, `${count(membersUp)} of ${plural(members, "node")} up · ${role(datacenter)}`),
    h("p", {}, sentence(`${condition}, ${ifLost.sentence}`)),
  );
}

/** @param {Cluster} cluster @returns {Child} */
function datacenters({ status: { datacenters: all } }) {
  if (!all) return null;
  // Equal data centers get the same advice.
  const advice = [...new Set(all.flatMap(({ ifLost }) => ifLost.advice ?? []))];
  const lead = all.some(({ membersUp }) => membersUp === 0) ? "to avoid that next time" : "to avoid that";
  return card(
    "Data centers",
    null,
    h("ul", { id: "datacenters" }, all.map((one) => site(one, all))),
    advice.length > 0 && h("footer.remedies", {}, advice.map((text) => h("p", {}, sentence(`${lead}: ${text}`)))),
  );
}

/** @param {Cluster} cluster */
function load({ status, activity: { points, stepMs, nodes } }) {
  const silent = (status.cluster?.members ?? 0) - nodes.length;
  /** @type {(step: number, label: string) => HTMLElement} */
  const range = (step, label) => {
    const onclick = () => {
      chartStep.set(step);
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
  const { activity } = node;
  return [
    [h("a.name", { href: `#/ring?node=${node.id}` }, node.name), h("span.sub.mono", {}, shortId(node.id), h("span.wide", {}, ` · ${node.http}`))],
    [badge(...nodeState(node)), node.forMs !== undefined && h("span.since.muted.wide", {}, `for ${duration(node.forMs)}`)],
    [status.datacenters && node.datacenter, node.zone].filter(Boolean).join(" / ") || "–",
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
      h("div.optional", {}, journal(cluster)),
      h("div.optional", {}, cluster.operations.length > 0 && operations(cluster)),
      h("div.optional", {}, datacenters(cluster)),
      load(cluster),
      card(
        "Nodes",
        nodes.length > FIRST_NODES && h("button", { onclick }, showsAll ? `Show the first ${FIRST_NODES}` : `Show all ${nodes.length}`),
        table("Nodes", ["Node", "State", cluster.status.datacenters ? "Location" : "Zone", "Version", "Keys.num", "Disk.num", "Volume"], rows),
      ),
    ];
  };
  return { title: "Overview", tab: "", draw };
}
