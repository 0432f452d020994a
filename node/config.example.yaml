# A Kvasir node with every setting at its default. Check a file of your own with `kvasir config check FILE`.
# Any setting can also be given as --set section.key=value or as KVASIR_SECTION__KEY in the environment.
# What all nodes must agree on (copies per data center, buckets) is not here: it stands in the cluster
# document, which `kvasir init` makes.

node:
  # Where the node keeps its data and its identity. One process at a time.
  data_dir: kvasir-data
  # Peer addresses (host:port) to ask for the others; its own may be among them, and a name may stand for many.
  seeds: []
  # Host that others reach this node by; null: the host that each port listens on.
  advertise: null
  # The physical machine: two copies of a key never share one. Empty: the host name.
  machine: ""
  rack: ""
  zone: ""
  datacenter: dc1
  # Share of the data relative to the other nodes.
  weight: 100
  # How long a node that is told to stop goes on as before while /readyz says that it is not ready, so that
  # load balancers send nothing more; comes before grace. On Kubernetes a few seconds.
  drain_delay: 0s
  # How long a stop waits for requests in flight.
  grace: 10s

http:
  listen: 127.0.0.1:8098
  # Largest value, at most 16MiB.
  value_max_bytes: 1MiB
  # Deadline of a request that names none, and the largest it may name.
  timeout: 5s
  timeout_max: 1m
  # Per worker: connections (at the bound one that asks for nothing makes room, else the newcomer is refused),
  # requests answered at once, bytes of request bodies held at once, and bytes of answers that clients have not read
  # yet (more are refused with 503 and Retry-After).
  connections_max: 4096
  requests_max: 1024
  bodies_max_bytes: 256MiB
  answers_max_bytes: 256MiB
  # How long a client may take for the head of a request, between two requests, for a body, and to read an answer
  # (these two beside one second for each 64KiB).
  head_timeout: 10s
  idle_timeout: 75s
  body_timeout: 10s
  write_timeout: 30s
  # Pages that browsers may use this port for, as https://shop.example; "*" for all.
  origins: []

redis:
  # For Redis clients, as 127.0.0.1:6379; null: there is no such port. Without access.file only this machine may reach
  # it. See docs/reference/redis.md.
  listen: null
  # Connections of each worker; more are refused. Values, deadlines and memory are bounded as under http.
  connections_max: 1024

peer:
  listen: 127.0.0.1:8099
  # Per worker: connections of other nodes, and requests for their clients in work at once, with their bytes; beside
  # them an eighth as many each for hand-back, repair and copies that move. More are refused.
  connections_max: 4096
  requests_max: 4096
  requests_max_bytes: 128MiB
  # Per worker: bytes of answers that other nodes have not read yet. What finds no room is refused.
  replies_max_bytes: 128MiB
  # Per worker and other node: requests that wait for it, sent or not, and their bytes. More fail at once, so that a
  # slow node holds up nobody.
  queue_max: 4096
  queue_max_bytes: 32MiB

admin:
  listen: 127.0.0.1:9098
  # File with the bearer token that mutating and replica-read routes need; null: these routes work on a
  # loopback listener only.
  token_file: null

tls:
  # Folder with tls.crt, tls.key and ca.crt (kvasir cert node makes one), read again when they change; null: all
  # connections are plain.
  dir: null
  # For each port: off (plain connections alone), prefer (both; to other nodes encrypted ones where they can) or require.
  # A file `levels` in the folder wins over these lines and is read again.
  peers: prefer
  http: prefer
  admin: prefer
  redis: prefer

access:
  # File with users, their tokens and rights, read again when it changes; null: every client may read and write. See
  # docs/operate/access.md.
  file: null
  # Whether tokens are taken on plain connections that come from other machines, where others can read them.
  allow_plain: false
  # Whether ports that only this machine reaches open their guarded routes without the token of admin.token_file. Set it
  # to false behind a proxy on this machine: all its callers come from here.
  trust_loopback: true

gossip:
  # How often the heartbeat counter rises and the list is sent, and to how many members.
  interval: 1s
  fanout: 2
  # Suspicion (phi) at which a member is suspected, and held for down.
  phi_suspect: 3.0
  phi_down: 8.0
  # Members through which a suspected one is asked before it is held for down (0: none), and members
  # named in one list: a larger cluster is told of in parts.
  probe_helpers: 3
  rows_max: 700

storage:
  # A memtable of this size, or this old, is flushed to a table.
  memtable_bytes: 32MiB
  flush_age: 5m
  # Bound of the block cache.
  cache_bytes: 64MiB
  # Bound of the indexes and filters of tables in memory; what does not fit goes through the cache.
  resident_bytes: 32MiB
  # How blocks of tables are written: none, or lz4 where it saves at least an eighth.
  compression: lz4
  log_segment_bytes: 32MiB
  # How often writes at durability `periodic` are synced.
  periodic_sync: 1s
  # Target size of a table below level 0.
  table_bytes: 32MiB
  # How often everything is read again to find rot (0ms: never), and how many bytes that reads in a second.
  scrub_interval: 168h
  scrub_rate: 16MiB
  # Room that is kept on the volume for deletes and merges, at most a sixteenth of it; below it new values are stored by
  # other nodes.
  reserve: 64MiB

handoff:
  # Bytes of stand-in copies kept for owners that are down; beyond that this node refuses to stand in.
  standins_max_bytes: 4GiB
  # Bytes of hints (notes that an owner missed a write), and the age at which one is dropped.
  hints_max_bytes: 64MiB
  hints_max_age: 3h
  # How many bytes a second this node takes back from all others together.
  rate: 32MiB

moves:
  # How many bytes a second this node takes over when partitions move to it, and gives when they leave it, at
  # most. Less while its clients wait longer than they did lately, but never less than an eighth of it.
  rate: 32MiB

repair:
  # Whether this node keeps a hash tree of its data and compares it with other replicas.
  enabled: true
  # How often it compares with each node that shares partitions with it: one small question where all is equal.
  interval: 1m
  # Depth of the tree, 16 to 26: at most 8 bytes * 2^tree_bits of memory (8 MiB), of which a node takes the share
  # of the ring that it owns.
  tree_bits: 20
  # In how much time the whole tree is compared with the data; 0ms: only what is in doubt.
  scrub_interval: 168h
  # Whether this node has what it lost made anew by itself: copies on a volume that was put back, emptied or left
  # behind, and those of which a damaged table held a part. Else somebody has to post a `rebuild`.
  rebuild: true

reclaim:
  # Shortest time between two generations. Data that is on its way for two of them is refused, and a
  # tombstone is erased three after all owners confirmed it. The same on all nodes.
  generation: 1m
  # A tombstone younger than this stays.
  min_age: 1h
  # Pause between two looks at all partitions that this node leads.
  pause: 10m
  # How many bytes a second are read in search of tombstones; 0: tombstones stay for ever.
  rate: 8MiB

workers:
  # Threads that serve; 0: one for each core.
  count: 0
  # A thread at which everything waited longer than this for its turn takes on no further requests of clients until
  # it caught up: they are told 503 `overloaded`.
  late_max: 300ms
  # While there is little to do, busy HTTP connections are served by as few threads as have room for them, which takes
  # less processor time.
  pack: true

log:
  # auto (text on a terminal, JSON elsewhere), json or text.
  format: auto
  # Such as info, or info,kvasir::peer=debug.
  filter: info
