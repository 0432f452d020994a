// One consistent reading of the cluster, and what the views derive from it.

/** @import { Activity, Datacenter, DocumentAnswer, NodeActivity, NodeStatus, Operation, Status, Whoami } from "./schema.js" */
/** @import { Tone } from "./dom.js" */
import { call } from "./api.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { recall, remember } from "./memory.js";
import { shortId } from "./messages.js";

/**
 * @typedef {NodeStatus & { name: string, index: number, isUp: boolean, change?: string, activity?: NodeActivity }} Member
 * @typedef {{ owner: string, successor?: string, isUp: boolean, datacenter: string }} Replica
 * @typedef {{ replicas: Replica[], up: number, isMoving: boolean }} Partition
 * @typedef {object} Cluster
 * @property {Whoami} me
 * @property {Status} status
 * @property {Activity} activity
 * @property {Map<string, Member>} nodes by id, in the order of their names
 * @property {Partition[]} partitions empty unless the view asked for the ring
 * @property {Operation[]} operations unfinished ones, and with the ring also the last that ended
 */

/** After this long without a response, the node counts as not responding. */
export const POLL = { timeoutMs: 5_000 };
/** The state of the node that an operation is about. @type {Record<string, string | undefined>} */
const CHANGES = { join: "Joining", replace: "Joining", leave: "Leaving", drain: "Draining" };
const RECENT_OPERATIONS = 3;
const BY_NAME = new Intl.Collator("en", { numeric: true });

/** Seconds per point of the charts. */
export const chartStep = { get: () => recall("chart step") ?? "5", set: (/** @type {number} */ step) => remember("chart step", String(step)) };

/** The cluster document can be large, so it is read again only when it changes. */
let ring = { hash: "", table: /** @type {DocumentAnswer["document"]["table"]} */ ([]), recent: /** @type {Operation[]} */ ([]) };

/** @type {(me: Whoami, withRing: boolean) => Promise<Cluster>} */
export async function readCluster(me, withRing) {
  const [status, activity] = /** @type {[Status, Activity]} */ (
    await Promise.all([call("status", POLL), call(`activity?step=${chartStep.get()}`, POLL)])
  );
  const nodes = members(status, activity);
  if (!withRing || !status.cluster) return { me, status, activity, nodes, partitions: [], operations: status.operations };
  if (ring.hash !== status.cluster.documentHash) ring = await readRing();
  const isListed = (/** @type {Operation} */ one) => status.operations.some((other) => other.request.id === one.request.id);
  const operations = [...status.operations, ...ring.recent.filter((one) => !isListed(one))];
  return { me, status, activity, nodes, partitions: ring.table.map((entry) => partition(entry, nodes)), operations };
}

async function readRing() {
  const { hash, document } = /** @type {DocumentAnswer} */ (await call("cluster/document", POLL));
  const newest = Object.entries(document.operations).sort(([, a], [, b]) => b.started - a.started);
  const recent = newest.slice(0, RECENT_OPERATIONS).map(([id]) => call(`operations/${id}`, POLL));
  return { hash, table: document.table, recent: /** @type {Operation[]} */ (await Promise.all(recent)) };
}

/** The host's first label, which on Kubernetes is the pod; for a numeric address, the machine. @param {NodeStatus} node */
function label(node) {
  const host = /^([a-z][\w-]*)[.:]/i.exec(node.http)?.[1];
  return (host !== "localhost" && host) || node.machine;
}

/** @type {(status: Status, activity: Activity) => Map<string, Member>} */
function members(status, activity) {
  const labels = status.nodes.map(label);
  const activities = new Map(activity.nodes.map((node) => [node.id, node]));
  const named = status.nodes.map((node, index) => {
    const isUnique = labels[index] && labels.indexOf(labels[index]) === labels.lastIndexOf(labels[index]);
    const name = isUnique ? labels[index] : `${labels[index]} ${shortId(node.id)}`.trim();
    const isUp = (node.liveness === "alive" || node.liveness === "suspect") && !node.notServing;
    const operation = status.operations.find(({ request, state }) => request.node === node.id && ["planned", "running"].includes(state));
    return { ...node, name, isUp, change: CHANGES[operation?.request.kind ?? ""], activity: activities.get(node.id) };
  });
  // Gossip remembers nodes that have left.
  const present = named.filter((node) => node.member || node.liveness !== "down");
  present.sort((a, b) => BY_NAME.compare(a.name, b.name));
  return new Map(present.map((node, index) => [node.id, { ...node, index }]));
}

/** Counts replicas as the status does: by the node that answers reads. @type {(entry: typeof ring.table[0], nodes: Map<string, Member>) => Partition} */
function partition(entry, nodes) {
  const replicas = Object.keys(entry.slots).sort().flatMap((datacenter) =>
    entry.slots[datacenter].map(({ owner, state }) => {
      const [step, next] = state === "stable" ? [state, undefined] : Object.entries(state)[0];
      const reader = { stable: owner, copying: owner, switched: next?.node }[step];
      return { owner, successor: next?.node, datacenter, isUp: nodes.get(reader ?? "")?.isUp ?? false };
    }),
  );
  const up = replicas.filter((replica) => replica.isUp).length;
  return { replicas, up, isMoving: replicas.some((replica) => replica.successor) };
}

/** Also of a node that has left, while gossip remembers it. @type {(cluster: Cluster, id: string) => string} */
export function nameOf({ nodes, status }, id) {
  return nodes.get(id)?.name ?? (status.nodes.filter((node) => node.id === id).map(label)[0] || shortId(id));
}

/** A node in a table: its name, and below it the ID that commands take. @type {(cluster: Cluster, id: string) => HTMLElement} */
export function nameAndId(cluster, id) {
  const name = nameOf(cluster, id);
  return h("span.name", {}, name, !name.endsWith(shortId(id)) && h("span.sub.mono", {}, shortId(id)));
}

/** @type {(node: Member) => [Tone, string]} */
export function nodeState(node) {
  if (node.liveness === "down") return ["bad", "Down"];
  if (node.liveness === "unheard") return ["bad", "Never seen"];
  if (!node.member) return ["idle", "Not a member"];
  if (node.notServing) return ["bad", node.notServing === "needsRebuild" ? "Needs rebuild" : "Not serving"];
  if (node.liveness === "suspect") return ["warn", "Suspect"];
  if (node.diskFull) return ["warn", "Disk full"];
  return node.change ? ["busy", node.change] : ["good", "Up"];
}

/** @type {(partition: Partition) => [Tone, string]} */
export function partitionState({ replicas, up, isMoving }) {
  if (up * 2 <= replicas.length) return ["bad", up === 0 ? "No replica up" : "No quorum"];
  if (up < replicas.length) return ["warn", "Under-replicated"];
  return isMoving ? ["busy", "Moving"] : ["good", "Fully replicated"];
}

/** Nodes that need attention come first. @param {Cluster} cluster */
export function byUrgency(cluster) {
  const rank = (/** @type {Member} */ node) => ["bad", "warn", "busy", "idle", "good"].indexOf(nodeState(node)[0]);
  return [...cluster.nodes.values()].sort((a, b) => rank(a) - rank(b));
}

/** @param {{ name: string }[]} nodes */
export function names(nodes) {
  return nodes.length > 5 ? `${nodes.length} nodes` : new Intl.ListFormat("en").format(nodes.map((node) => node.name));
}

/** @type {(datacenter: Datacenter) => [Tone, string]} */
export function datacenterState({ members, membersUp }) {
  if (membersUp === 0) return ["bad", "Down"];
  return membersUp < members ? ["warn", "Partly down"] : ["good", "Up"];
}

/** @param {Datacenter} datacenter */
export const role = ({ replicas }) => (replicas === 0 ? "Witness, no data" : `${plural(replicas, "replica")} per key`);

/** Splits items by data center, keeping their order. @template {{ datacenter: string }} T @param {T[]} items */
export function byDatacenter(items) {
  const names = [...new Set(items.map((item) => item.datacenter))].sort();
  return names.map((name) => ({ name, items: items.filter((item) => item.datacenter === name) }));
}
