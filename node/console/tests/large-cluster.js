// The responses of a cluster that is too large to start: 100 nodes and 2,048 partitions.

const NODES = 100;
const PARTITIONS = 2048;

const id = (number) => `${((number * 2654435761) >>> 0).toString(16).padStart(8, "0")}-0000-4000-8000-000000000000`;

/** The same numbers on every run. */
function random(seed) {
  return () => (seed = (seed * 48271) % 2147483647) / 2147483647;
}

function owners() {
  const next = random(7);
  const inZone = (zone) => zone + 3 * Math.floor(next() * Math.ceil((NODES - zone) / 3));
  return Array.from({ length: PARTITIONS }, (_, index) => [0, 1, 2].map((slot) => inZone((slot + index) % 3)));
}

function node(number, table, down) {
  const host = `shop-${"abc"[number % 3]}-${Math.floor(number / 3)}.shop-peers.prod.svc`;
  const partitions = table.filter((slots) => slots.includes(number)).length;
  return {
    id: id(number + 1), liveness: down.includes(number) ? "down" : "alive", forMs: down.includes(number) ? 312e3 : 9e8, member: "active",
    http: `${host}:8098`, admin: `${host}:9098`, machine: `worker-${number}`, zone: `eu-west-1${"abc"[number % 3]}`, datacenter: "dc1",
    partitions, owned: partitions / PARTITIONS / 3, version: "0.7.0",
  };
}

function activity(nodes, isDegraded) {
  const next = random(3);
  const points = Array.from({ length: 60 }, (_, age) => ({
    requests: Math.round(2e6 + 3e5 * Math.sin(age / 7) + 1e5 * next()),
    errors: isDegraded && age < 30 ? Math.round(900 * next()) : 0,
    p99Ms: 4 + next() + (isDegraded && age < 30 ? 6 * next() : 0),
  }));
  const repair = { running: isDegraded, paused: false, comparisonsTotal: 120, comparisonsDone: 47, differingPartitions: 0, lastCompleteAgoMs: 42e4 };
  const handoff = isDegraded ? { standInCopies: 12, standInBytes: 9e3, hints: 5210, hintBytes: 4e5 } : undefined;
  const one = ({ id, partitions }) => ({ id, keys: partitions * 301_117, diskBytes: partitions * 2.1e9, freeBytes: 2.2e11 - partitions * 2.1e9, volumeBytes: 2.2e11, repair, handoff });
  return { stepMs: 5000, points, nodes: nodes.filter((node) => node.liveness === "alive").map(one) };
}

/** Answers a page's requests for the state of the cluster. If `isDegraded`, three nodes are down and one joins. */
export async function mockLargeCluster(page, isDegraded) {
  const [table, down] = [owners(), isDegraded ? [16, 41, 72] : []];
  const nodes = Array.from({ length: NODES }, (_, number) => node(number, table, down));
  const lacking = (least) => table.filter((slots) => slots.filter((owner) => down.includes(owner)).length >= least).length;
  const moves = (index) => isDegraded && index % 170 === 9;
  const slot = (index) => (owner, at) => ({ owner: id(owner + 1), state: at === 0 && moves(index) ? { copying: { node: id(NODES) } } : "stable" });
  const join = { request: { id: "join-9", kind: "join", node: id(NODES) }, state: "running", movesTotal: 61, movesDone: 38, movedBytes: 8e10 };
  const sentence = `${lacking(2)} of 2048 partitions cannot be read at r=quorum; every partition still has a replica up`;
  const lost = id(17).slice(0, 8);
  const next = { text: `an empty node runs in place of node ${lost}; if the old volume is lost`, command: `kvasir ring apply replace ${lost} --by 5e1f03aa` };
  const responses = {
    status: {
      safety: isDegraded ? { verdict: "unavailable", sentence } : { verdict: "safe", sentence: "all replicas are up (r=quorum, w=quorum)" },
      next: isDegraded ? next : undefined,
      answeredBy: id(1), nodes, operations: isDegraded ? [join] : [],
      cluster: { clusterName: "shop", epoch: 412, documentHash: "1", members: NODES, membersUp: NODES - down.length, replication: { dc1: 3 }, defaults: { r: "quorum", w: "quorum" } },
      partitions: { total: PARTITIONS, whole: PARTITIONS - lacking(1), underReplicated: lacking(1), noQuorum: lacking(2), moving: table.filter((_, index) => moves(index)).length },
    },
    "activity*": activity(nodes, isDegraded),
    "cluster/document": { hash: "1", document: { table: table.map((slots, index) => ({ slots: { dc1: slots.map(slot(index)) } })), operations: {} } },
  };
  for (const [path, json] of Object.entries(responses)) await page.route(`**/v1/${path}`, (route) => route.fulfill({ json }));
}
