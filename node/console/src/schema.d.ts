// The parts of the API that the console reads: see docs/reference/admin.md and http.md.

export type Bytes = Uint8Array<ArrayBuffer>;

export interface Problem {
  status: number;
  code: string;
  detail: string;
  hint?: string;
  may_be_stored?: boolean;
}

export interface Whoami {
  user: string;
  proof: string;
  mayView: boolean;
  mayOperate: boolean;
  mayRead: boolean;
  mayWrite: boolean;
  dataRefused?: { code: string; detail: string; hint: string };
}

export interface Status {
  safety: { verdict: "safe" | "degraded" | "unavailable" | "missing" | "unformed"; sentence: string };
  next?: { text: string; command?: string };
  /** Only if there are several. */
  datacenters?: Datacenter[];
  answeredBy: string;
  cluster?: {
    clusterName: string;
    epoch: number;
    documentHash: string;
    members: number;
    membersUp: number;
    replication: Record<string, number>;
    defaults: { r: string; w: string };
    restores?: object;
  };
  partitions: { total: number; whole: number; underReplicated: number; noQuorum: number; moving: number };
  nodes: NodeStatus[];
  operations: Operation[];
  /** Only with a Redis database of mode `serial`. */
  journal?: { acceptors: string[]; leader?: { node: string; unstoredKeys: number; journalBytes: number }; takeovers: number };
  access?: { anonymous: boolean; reloadFailed: boolean };
  tls?: { expires: number; authorityExpires: number; reloadFailed: boolean };
}

export interface Datacenter {
  name: string;
  /** 0 for a witness. */
  replicas: number;
  members: number;
  membersUp: number;
  ifLost: { stops: string[]; sentence: string; advice?: string };
}

export interface NodeStatus {
  id: string;
  liveness: "alive" | "suspect" | "down" | "unheard";
  forMs?: number;
  member?: string;
  http: string;
  admin: string;
  machine: string;
  zone: string;
  datacenter: string;
  partitions: number;
  owned: number;
  version: string;
  notServing?: string;
  diskFull?: boolean;
}

export interface Operation {
  request: { id: string; kind: string; node?: string; replaces?: string };
  state: "planned" | "running" | "done" | "failed" | "cancelled";
  movesTotal: number;
  movesDone: number;
  movedBytes: number;
  cancelling?: boolean;
  message?: string;
}

export interface Point {
  requests: number;
  errors: number;
  p99Ms?: number;
}

export interface Activity {
  stepMs: number;
  points: Point[];
  nodes: NodeActivity[];
}

export interface NodeActivity {
  id: string;
  keys: number | null;
  diskBytes: number;
  freeBytes: number | null;
  volumeBytes: number | null;
  handoff?: { standInCopies: number; standInBytes: number; hints: number; hintBytes: number; failure?: string };
  repair: {
    running: boolean;
    paused: boolean;
    comparisonsTotal: number;
    comparisonsDone: number;
    differingPartitions: number;
    lastCompleteAgoMs?: number;
  };
}

export interface Slot {
  owner: string;
  state: "stable" | Record<string, { node: string }>;
}

export interface DocumentAnswer {
  hash: string;
  document: {
    table: { slots: Record<string, Slot[]> }[];
    operations: Record<string, { started: number }>;
  };
}

export interface Settings {
  r: string;
  w: string;
  durability: string;
  sloppy: boolean;
  ttl: number | null;
  mode: string;
  atomic?: string;
}

export interface BucketList {
  defaults: Settings;
  buckets: Record<string, Settings>;
}

export interface Usage {
  buckets: Record<string, { keys: number; expiring: number; bytes: number }>;
  complete: boolean;
}

export interface ListedKey {
  key?: string;
  key_b64?: string;
  siblings: number;
  bytes: number;
}

export interface Page {
  keys: ListedKey[];
  next: string | null;
  progress: number;
  /** The fewest owners that responded in any partition. */
  owners: number;
  standins: number;
  rest_ms?: number;
}

export interface Sibling {
  vtag: string;
  content_type: string | null;
  value_b64: string;
  modified: string;
  expires: string | null;
}

export interface BatchResult extends Partial<Problem> {
  status: number;
  context?: string | null;
  replicas?: string;
  /** Those that took part in a read, such as `2/3`. */
  owners?: string;
  siblings?: Sibling[];
}

export interface StoredSibling {
  writtenMs: number;
  tombstone: boolean;
  expiresMs?: number;
  valueBytes: number;
  previewBase64?: string;
  partBase64?: string;
  incrementSum?: string;
}

export interface Owner {
  node: string;
  replica?: { digest?: string; siblingsTotal: number; siblings: StoredSibling[]; incrementSum?: string };
  failure?: string;
}

export interface Owners {
  partition: { bits: number; index: number };
  keyHash: string;
  owners: Owner[];
}

/** A field, value, member, score or item of a collection. */
export type Part = string | number | { base64: string };

export interface Stream {
  /** Each entry is its ID, and its fields and values in turn. */
  entries: [string, Part[]][];
  groups: Group[];
}

export interface Group {
  name: Part;
  last_id: string;
  consumers: Consumer[];
}

export interface Consumer {
  name: Part;
  seen_ms: number;
  active_ms: number | null;
  pending: { id: string }[];
}

export interface KeyName {
  bucket?: string;
  bucketBase64?: string;
  key?: string;
  keyBase64?: string;
}

export interface TopNode {
  id: string;
  roundTripMs: number | null;
  slow: boolean;
  requests: number;
  failure?: string;
}

export interface SlowRequest extends KeyName {
  node: string;
  agoMs: number;
  api: string;
  command: string;
  otherCommands: number;
  client?: string;
  count: number;
  durationMs: number;
  spent: { queueMs: number; leaseMs: number; diskMs: number; peerMs: number; leaderMs: number; loadMs: number; commitMs: number; otherMs: number; peer?: string };
}

export interface Top {
  nodes: TopNode[];
  hotKeys: (KeyName & { requests: number })[];
  largeKeys: (KeyName & { storedBytes: number })[];
  slowRequests: SlowRequest[];
}
