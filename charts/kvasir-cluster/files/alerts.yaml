# Prometheus rules for one cluster. Outside Kubernetes, load this file as it is: docs/operate/hosts.md.
# The chart puts its own namespace and name in place of `default` and `kvasir`.
groups:
  - name: kvasir
    rules:
      - alert: KvasirGone
        expr: |-
          absent(kvasir_node_info{namespace="default",kvasir_dev_cluster="kvasir"})
          unless on() max(kvasir_operator_hibernated{kvcluster="default/kvasir"}) > 0
        for: 5m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'no node of default/kvasir is reporting metrics'
          description: 'All nodes are down, or Prometheus cannot reach their admin ports.'
      - alert: KvasirDataUnreachable
        expr: |-
          max(kvasir_ring_partitions{namespace="default",kvasir_dev_cluster="kvasir",state="no_owner"}) > 0
        for: 1m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'partitions of default/kvasir have no live replica'
          description: 'Their keys cannot be read. Recover the nodes that `kvasir status` lists as down.'
      - alert: KvasirUnavailable
        expr: |-
          max(kvasir_ring_partitions{namespace="default",kvasir_dev_cluster="kvasir",state="unavailable"}) > 0
        for: 1m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'requests at the levels of a bucket fail in default/kvasir'
          description: 'Too few replicas of some partitions are up, even with fallback nodes. Follow `kvasir status`.'
      - alert: KvasirNoQuorum
        expr: |-
          max(kvasir_ring_partitions{namespace="default",kvasir_dev_cluster="kvasir",state="no_quorum"}) > 0
        for: 2m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'partitions of default/kvasir have lost the majority of their replicas'
          description: 'Strict and atomic requests for their keys fail; plain reads may be stale. Follow `kvasir status`.'
      - alert: KvasirUnderReplicated
        expr: |-
          max(kvasir_ring_partitions{namespace="default",kvasir_dev_cluster="kvasir",state="under_replicated"}) > 0
        for: 15m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'partitions of default/kvasir are under-replicated'
          description: 'One more failure may lose the quorum. Find the node that is down with `kvasir status` and read its log.'
      - alert: KvasirSharedMachine
        expr: |-
          max(kvasir_ring_partitions{namespace="default",kvasir_dev_cluster="kvasir",state="shared_machine"}) > 0
        for: 15m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'replicas of the same partitions of default/kvasir share a Kubernetes node'
          description: 'Its failure would lose all of these replicas. Find it under `sharedMachines` in the status and move its nodes to different machines.'
      - alert: KvasirNodeDown
        expr: |-
          max(kvasir_gossip_members{namespace="default",kvasir_dev_cluster="kvasir",state="down"}) > 0
        for: 10m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'a node of default/kvasir is down'
          description: '`kvasir status` names it. Read its log, on Kubernetes with `kubectl logs --previous`.'
      - alert: KvasirStorageFailed
        expr: |-
          max by (pod) (kvasir_storage_failed{namespace="default",kvasir_dev_cluster="kvasir"}) > 0 or sum by (pod) (increase(kvasir_storage_failures_total{namespace="default",kvasir_dev_cluster="kvasir"}[1h])) > 0
        for: 0m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'the disk of {{ $labels.pod }} failed'
          description: 'The node stopped and will restart if it can. Repair or replace its volume; the log from that time names the file and the error.'
      - alert: KvasirDiskSilent
        expr: |-
          max by (pod) (kvasir_storage_log_wait_seconds{namespace="default",kvasir_dev_cluster="kvasir"}) > 10
        for: 1m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'the disk of {{ $labels.pod }} is not responding'
          description: 'Writes are blocked and the node is not ready. Check its volume. The node resumes automatically when the disk responds.'
      - alert: KvasirOperationFailed
        expr: |-
          max(kvasir_operations{namespace="default",kvasir_dev_cluster="kvasir",state="failed"}) > 0
        for: 5m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'an operation of default/kvasir failed'
          description: '`kvasir ring status` shows the operation and the cause. Fix the cause and retry it.'
      - alert: KvasirServesNothing
        expr: |-
          max by (pod, reason) (kvasir_node_unfit{namespace="default",kvasir_dev_cluster="kvasir",reason!="starting"}) > 0
        for: 5m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: '{{ $labels.pod }} is not serving data: {{ $labels.reason }}'
          description: 'See `/readyz?verbose` on the node for the cause and the remedy.'
      - alert: KvasirVolumeCopied
        expr: |-
          sum by (pod) (increase(kvasir_peer_goodbyes_total{namespace="default",kvasir_dev_cluster="kvasir",reason="own_id"}[10m])) > 0
        for: 0m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: '{{ $labels.pod }} found another process with the same node ID'
          description: 'A volume was cloned and both nodes are running. Stop one and restart it with an empty volume.'
      - alert: KvasirOtherCluster
        expr: |-
          sum by (pod) (increase(kvasir_peer_goodbyes_total{namespace="default",kvasir_dev_cluster="kvasir",reason="other_cluster"}[10m])) > 0
        for: 5m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: '{{ $labels.pod }} is in contact with nodes of another cluster'
          description: 'A volume or seed address of another cluster is in use. The nodes reject each other; no data was mixed.'
      - alert: KvasirRequestsFail
        expr: |-
          sum by (api) (rate(kvasir_requests_total{namespace="default",kvasir_dev_cluster="kvasir",class="5xx"}[5m])) > 0.01 * sum by (api) (rate(kvasir_requests_total{namespace="default",kvasir_dev_cluster="kvasir"}[5m]))
        for: 10m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'more than 1% of {{ $labels.api }} requests to default/kvasir are failing'
          description: 'See `kvasir_problems_total` by `code` for the cause.'
      # A series appears with its first refusal, which increase() would miss. Clients and exporters probe with the commands that are left out.
      - alert: KvasirRedisRefusals
        expr: |-
          sum by (command, reason) (increase(kvasir_redis_refusals_total{namespace="default",kvasir_dev_cluster="kvasir",command!~"acl|client|config|latency|module|slowlog"}[1h]) > 0 or (kvasir_redis_refusals_total{namespace="default",kvasir_dev_cluster="kvasir",command!~"acl|client|config|latency|module|slowlog"} > 0 unless kvasir_redis_refusals_total{namespace="default",kvasir_dev_cluster="kvasir"} offset 1h))
        for: 0m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'default/kvasir refuses the Redis command {{ $labels.command }}: {{ $labels.reason }}'
          description: 'Some libraries hide this error, and then serve stale data or stop limiting. The log of the node has the reply; find the application that sends the command.'
      - alert: KvasirSlow
        expr: |-
          histogram_quantile(0.99, sum by (le, api, op) (rate(kvasir_request_duration_seconds_bucket{namespace="default",kvasir_dev_cluster="kvasir",op=~"get|put|delete"}[5m]))) > 1
        for: 15m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'p99 {{ $labels.api }} request latency of default/kvasir exceeds one second'
          description: 'Check the nodes for write stalls, slow disks and CPU saturation.'
      - alert: KvasirStalls
        expr: |-
          sum by (pod) (rate(kvasir_storage_stalls_total{namespace="default",kvasir_dev_cluster="kvasir"}[5m])) > 0
        for: 10m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'writes on {{ $labels.pod }} are stalling'
          description: 'The disk cannot keep up with flushes and compactions. Use faster storage or add nodes.'
      - alert: KvasirDiskFilling
        expr: |-
          predict_linear(kvasir_disk_free_bytes{namespace="default",kvasir_dev_cluster="kvasir"}[6h], 24 * 3600) < 0 and kvasir_disk_free_bytes{namespace="default",kvasir_dev_cluster="kvasir"} < 0.15 * kvasir_disk_size_bytes{namespace="default",kvasir_dev_cluster="kvasir"}
        for: 30m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'the volume of {{ $labels.pod }} will be full within a day'
          description: 'Enlarge the volumes (`spec.storage.size` on Kubernetes). A node with a full disk stores no new values, so they have one replica fewer.'
      - alert: KvasirDiskFull
        expr: |-
          max by (pod) (kvasir_disk_full{namespace="default",kvasir_dev_cluster="kvasir"}) > 0
        for: 5m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'the disk of {{ $labels.pod }} is full'
          description: 'New values are stored only on the other nodes, with one replica fewer. Enlarge the volumes (`spec.storage.size` on Kubernetes) or add nodes; the missing replicas are then repaired automatically.'
      - alert: KvasirClockWrong
        expr: |-
          max by (pod) (abs(kvasir_clock_offset_seconds{namespace="default",kvasir_dev_cluster="kvasir"})) > 0.5
        for: 5m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'the clock of {{ $labels.pod }} is {{ $value | humanizeDuration }} off the cluster time'
          description: 'Synchronize the clock of its machine. TTLs and locks are unaffected only while the wrong clocks are a minority.'
      # The backlog falls with each scan and rises in between, so its hourly minimum is compared.
      - alert: KvasirReclaimBacklogGrowing
        expr: |-
          min_over_time(sum(kvasir_reclaim_backlog_bytes{namespace="default",kvasir_dev_cluster="kvasir"})[1h:1m]) - min_over_time(sum(kvasir_reclaim_backlog_bytes{namespace="default",kvasir_dev_cluster="kvasir"})[1h:1m] offset 1h) > 64 * 1024 * 1024
        for: 2h
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'deleted and expired keys of default/kvasir accumulate faster than they are erased'
          description: '`kvasir status` names any member that blocks reclaim: bring it back or replace it. If it says that writes are delayed, write less or add nodes.'
      - alert: KvasirBackgroundErrors
        expr: |-
          sum by (pod) (increase(kvasir_storage_background_errors_total{namespace="default",kvasir_dev_cluster="kvasir"}[15m])) > 0
        for: 5m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'flushes or compactions on {{ $labels.pod }} are failing'
          description: 'The log of the node names the file and the error.'
      - alert: KvasirDocumentsDiffer
        expr: |-
          max(kvasir_ring_epoch{namespace="default",kvasir_dev_cluster="kvasir"}) - min(kvasir_ring_epoch{namespace="default",kvasir_dev_cluster="kvasir"}) > 0
        for: 10m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'nodes of default/kvasir use different cluster documents'
          description: 'A node is not receiving the latest cluster document. Check its peer connections and network.'
      - alert: KvasirCertificateEnds
        expr: |-
          min by (kind) (kvasir_tls_expiry_timestamp_seconds{namespace="default",kvasir_dev_cluster="kvasir"}) - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: 'a certificate of default/kvasir expires within two weeks'
          description: 'Nodes with an expired certificate cannot reconnect after a restart. Inspect it with `kvasir cert show` and issue a new one with `kvasir cert node`.'
      - alert: KvasirCertificateEndsSoon
        expr: |-
          min by (kind) (kvasir_tls_expiry_timestamp_seconds{namespace="default",kvasir_dev_cluster="kvasir"}) - time() < 3 * 86400
        for: 5m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: 'a certificate of default/kvasir expires within three days'
          description: 'Nodes with an expired certificate cannot reconnect after a restart. Inspect it with `kvasir cert show` and issue a new one with `kvasir cert node`.'
      - alert: KvasirCertificatesUnusable
        expr: |-
          max by (pod) (kvasir_tls_reload_failed{namespace="default",kvasir_dev_cluster="kvasir"}) > 0
        for: 10m
        labels:
          severity: warning
          cluster: "default/kvasir"
        annotations:
          summary: '{{ $labels.pod }} cannot load its new certificates'
          description: 'The old certificates stay in use until they expire. The log of the node names the file and the error.'
      - alert: KvasirAccessFileStale
        expr: |-
          max by (pod) (kvasir_access_file_stale{namespace="default",kvasir_dev_cluster="kvasir"}) > 0
        for: 2m
        labels:
          severity: critical
          cluster: "default/kvasir"
        annotations:
          summary: '{{ $labels.pod }} cannot load its access file'
          description: 'Removed users keep their access, and the node cannot restart. The log of the node names the error.'
