# Kvasir node configuration, with every setting at its default. Validate a file with `kvasir config
# check FILE`. Override any setting with --set section.key=value or the environment variable
# KVASIR_SECTION__KEY. Cluster-wide settings (replication factors, buckets) are stored in the
# cluster document, which `kvasir init` creates.

# Data directory, discovery, topology and shutdown.
node:
  # Directory for the node's data and identity. Only one process can use it at a time.
  data_dir: kvasir-data
  # Peer addresses (host:port) used to discover the cluster. The list may include this node, and a
  # name may resolve to several nodes.
  seeds: []
  # Host name or address at which others reach this node. If null, each port's listen host is used.
  # Required when a port listens on all addresses.
  advertise: null
  # Name of the physical machine. Two replicas of a key are never placed on the same machine. If
  # empty, the host name is used.
  machine: ""
  # Rack of this node, a failure domain for replica placement.
  rack: ""
  # Availability zone of this node, a failure domain for replica placement.
  zone: ""
  # Data center of this node. Each data center has its own replication factor.
  datacenter: dc1
  # This node's share of the data, relative to the weights of the other nodes. At least 1.
  weight: 100
  # How long a stopping node keeps serving while /readyz reports not ready, so that load balancers
  # can remove it. Precedes node.grace. Use a few seconds on Kubernetes.
  drain_delay: 0s
  # How long shutdown waits for requests in flight.
  grace: 10s
  # Keeps the cluster's feature level from rising above this, so that an upgrade can be rolled back.
  # Also read from KVASIR_FEATURE_LEVEL_MAX, which older versions ignore.
  feature_level_max: null

# The HTTP API for clients.
http:
  # Listen address (host:port) of the HTTP API.
  listen: 127.0.0.1:8098
  # Maximum size of a value, up to 16 MiB. The buckets of Redis databases also accept values up to
  # `redis.value_max_bytes`.
  value_max_bytes: 1MiB
  # Timeout of requests that do not specify one.
  timeout: 5s
  # Maximum timeout or wait that a request may specify, up to 10 minutes.
  timeout_max: 1m
  # Maximum HTTP connections per worker. At the limit, the longest-idle connection is closed; if
  # none has been idle for a second, the new one is rejected.
  connections_max: 4096
  # Additional connections per worker for clients that watch keys with wait. These may also use half
  # of http.connections_max; further ones get 503 overloaded.
  watch_connections: 8192
  # Maximum concurrent requests per worker. Further requests get 503 overloaded.
  requests_max: 1024
  # Maximum total size of buffered request bodies per worker. Further requests get 503.
  bodies_max_bytes: 256MiB
  # Maximum total size of responses that clients have not yet read, per worker. Further reads get
  # 503.
  answers_max_bytes: 256MiB
  # Time allowed for sending request headers, counted from their first byte. Also limits the wait
  # for a connection's first request.
  head_timeout: 10s
  # How long an idle connection stays open between requests.
  idle_timeout: 75s
  # Time allowed for sending a request body, plus one second per 64 KiB.
  body_timeout: 10s
  # How long a client may leave a response unread. The whole response may take one more second per
  # 64 KiB.
  write_timeout: 30s
  # Origins from which browsers may use the HTTP API, such as https://shop.example, or "*" for all.
  origins: []

# The Redis interface. It uses the timeouts and memory limits of the `http` section.
redis:
  # Listen address (host:port) for Redis clients, such as 127.0.0.1:6379. If null, the interface is
  # disabled. Must be a loopback address unless access.file or access.unauthenticated is set.
  listen: null
  # Maximum Redis connections per worker. Further connections are rejected.
  connections_max: 1024
  # Maximum size of a value, up to 16 MiB. If null, 16 MiB, or http.value_max_bytes if that is below
  # its default.
  value_max_bytes: null
  # Size up to which clients may grow a hash, set, sorted set or list, at most 16 MiB.
  collection_max_bytes: 16MiB
  # Memory for the large collections that are in use. If null, a quarter of the memory limit, or
  # 512 MiB without a limit.
  collection_cache_bytes: null
  # Size above which a collection is large: it is cached, and stored and sent as changes.
  large_collection_bytes: 4KiB
  # Size of the pages into which a database of mode `serial` divides its collections, from 64B
  # to 1MiB. It applies to each page when that is next written.
  page_bytes: 4KiB
  # Maximum total size of the commands that a connection buffers while its client does not read
  # replies. Beyond it, they and all later ones get an error.
  pipeline_max_bytes: 64MiB
  # Maximum total size of the messages that wait for one subscriber. Beyond it, the subscriber is
  # disconnected.
  subscriber_max_bytes: 32MiB
  # For test clusters: a database that is created by its first command gets the mode `serial`
  # instead of `redis`. Use the same value on all nodes.
  serial_by_default: false

# Traffic between nodes.
peer:
  # Listen address (host:port) for other nodes.
  listen: 127.0.0.1:8099
  # Maximum incoming peer connections per worker. Further connections are rejected.
  connections_max: 4096
  # Maximum concurrent requests per worker that peers make on behalf of clients. Hinted handoff,
  # repair and partition transfers each get an additional eighth of this. Further requests are
  # rejected.
  requests_max: 4096
  # Maximum total size per worker of the requests counted by peer.requests_max.
  requests_max_bytes: 128MiB
  # Maximum total size of responses that peers have not yet read, per worker. Requests whose
  # response does not fit are rejected.
  replies_max_bytes: 128MiB
  # Maximum queued or in-flight requests from one worker to one peer. Further requests fail
  # immediately, so that a slow peer does not delay others.
  queue_max: 4096
  # Maximum total size, per worker and peer, of the requests counted by peer.queue_max.
  queue_max_bytes: 32MiB

# The admin API: health probes, metrics and cluster administration.
admin:
  # Listen address (host:port) of the admin API.
  listen: 127.0.0.1:9098
  # File containing the admin bearer token, for routes that change state or read replicas. Without
  # this or access.file, those routes work only on a loopback listener.
  token_file: null

# TLS certificates and the TLS level of each port. A `levels` file in `tls.dir` overrides the levels
# set here and is reloaded when it changes.
tls:
  # Directory containing tls.crt, tls.key and ca.crt, as created by kvasir cert node. The files are
  # reloaded when they change. If null, all connections are plaintext.
  dir: null
  # TLS level between nodes: off, prefer (TLS, falling back to plaintext) or require (mutual TLS).
  # If null, require on a node that had a certificate when it entered its cluster, otherwise prefer.
  peers: null
  # TLS level of the HTTP API: off, prefer (TLS or plaintext) or require.
  http: prefer
  # TLS level of the admin API: off, prefer (TLS or plaintext) or require.
  admin: prefer
  # TLS level of the Redis interface: off, prefer (TLS or plaintext) or require.
  redis: prefer

# Authentication and authorization.
access:
  # File of users, token hashes and permissions, reloaded when it changes. If null, every client can
  # read and write.
  file: null
  # Whether to accept tokens over plaintext connections from other machines, where they can be
  # intercepted.
  allow_plain: false
  # Whether loopback listeners serve protected routes without the admin token. Set to false behind a
  # local proxy, whose clients would all appear to be local. Ignored with access.file.
  trust_loopback: true
  # Lets a new node start although other machines can use one of its ports without credentials. Also
  # read from KVASIR_UNAUTHENTICATED, which older versions ignore.
  unauthenticated: false

# Gossip membership and the phi accrual failure detector.
gossip:
  # How often the node increments its heartbeat and gossips its member list.
  interval: 1s
  # Number of members contacted in each gossip round.
  fanout: 2
  # Phi threshold at which a member is suspected.
  phi_suspect: 3.0
  # Phi threshold at which a member is considered down.
  phi_down: 8.0
  # Number of members that probe a suspected member indirectly before it is considered down. At most
  # 16; 0 disables indirect probes.
  probe_helpers: 3
  # Maximum members in one gossip message, 64 to 32,768. Larger clusters are gossiped in parts.
  rows_max: 700

# The LSM storage engine.
storage:
  # Size at which a memtable is flushed to an SSTable.
  memtable_bytes: 32MiB
  # Age at which a memtable is flushed regardless of its size.
  flush_age: 5m
  # Maximum size of the block cache.
  cache_bytes: 64MiB
  # Memory for SSTable indexes and Bloom filters, in addition to the block cache. Those that do not
  # fit are read through the cache.
  resident_bytes: 32MiB
  # Block compression for new SSTables: none, or lz4 for blocks that shrink by at least an eighth.
  # Existing SSTables stay readable when this changes.
  compression: lz4
  # Size at which a commit log segment is closed and a new one started.
  log_segment_bytes: 32MiB
  # How often writes with periodic durability are synced to disk.
  periodic_sync: 1s
  # Target size of SSTables in level 1 and deeper.
  table_bytes: 32MiB
  # How often all stored data is read to detect corruption. 0 disables scrubbing.
  scrub_interval: 7d
  # Bytes per second that scrubbing reads.
  scrub_rate: 16MiB
  # Disk space that is set aside in a file for getting out of a full disk, limited to an eighth of
  # the volume. Other nodes store new values instead once the free space beside it is below both
  # this and a sixteenth of the volume.
  reserve: 64MiB

# Hinted handoff: fallback replicas and hints stored for owners that are down.
handoff:
  # Maximum total size of the fallback replicas on this node. At the limit it stops acting as a
  # fallback node.
  standins_max_bytes: 4GiB
  # Maximum total size of hints, which record that an owner missed a write. Further hints are
  # dropped and counted.
  hints_max_bytes: 64MiB
  # Age at which a hint is dropped.
  hints_max_age: 3h
  # Maximum bytes per second that this node receives through hinted handoff, from all peers
  # combined.
  rate: 32MiB

# Partition transfers during ring operations.
moves:
  # Maximum bytes per second that this node sends, and receives, in partition transfers. The rate
  # drops when client latency rises, but not below an eighth of this value.
  rate: 32MiB

# Anti-entropy repair with Merkle trees.
repair:
  # Whether this node maintains a Merkle tree and takes part in anti-entropy. When re-enabled, the
  # tree is first rebuilt from the data.
  enabled: true
  # How often this node compares Merkle trees with each node that shares partitions with it. If they
  # match, this takes one small request.
  interval: 1m
  # Depth of the Merkle tree, 16 to 26. A full tree takes 8 * 2^tree_bits bytes of memory. A node
  # uses the fraction for its share of the ring, and as much again for the snapshot that a flush
  # stores.
  tree_bits: 20
  # Period over which the whole Merkle tree is verified against the data. With 0, only the parts
  # that may be stale are verified.
  scrub_interval: 7d
  # Whether this node automatically rebuilds replicas lost to a corrupted SSTable or to a
  # rolled-back, emptied or outdated volume. If false, run kvasir ring apply rebuild.
  rebuild: true

# Reclaiming the disk space of tombstones.
reclaim:
  # Minimum duration of a generation, 1s to 1h. Data in transit for two generations is rejected, and
  # a tombstone is erased three generations after all owners confirm it. Must be the same on all
  # nodes.
  generation: 1m
  # Minimum age of a tombstone before it can be reclaimed.
  min_age: 10m
  # Minimum time between two tombstone scans of a partition.
  pause: 5m
  # Bytes per second that the tombstone scans led by this node read on each owner. There is no
  # limit while a quarter of the data is dead. With 0, tombstones are never reclaimed.
  rate: 8MiB

# Worker threads that serve requests.
workers:
  # Number of worker threads. 0 means one per core.
  count: 0
  # Queueing delay at which a worker sheds load. If all its work waits longer than this for 100 ms,
  # client requests beyond 16 at a time get 503 overloaded until it catches up.
  late_max: 300ms
  # Whether to migrate busy connections to as few workers as possible under light load, which
  # saves CPU time.
  pack: true

# Logging to standard error.
log:
  # Log format: json, text, or auto for text on a terminal and JSON otherwise.
  format: auto
  # Log level filter, such as info or info,kvasir::peer=debug.
  filter: info

# The log of slow requests, which SLOWLOG, kvasir top and the console show.
slow_log:
  # A request is slow if it takes this long, including its waits for the disk and other nodes.
  threshold: 10ms
  # Number of slow requests that a node keeps in memory, at most 4096. With 0, it only counts them.
  entries: 128
