{{- if .Values.prometheusRule.enabled }}
{{- $series := include "kvasir-cluster.series" . }}
{{- $cluster := printf "%s/%s" .Release.Namespace (include "kvasir-cluster.name" .) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "kvasir-cluster.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvasir-cluster.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
    - name: kvasir.{{ $cluster }}
      rules:
        - alert: KvasirGone
          expr: |-
            absent(kvasir_node_info{ {{- $series }}})
          for: 5m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'no node of {{ $cluster }} is reporting metrics'
            description: 'All pods are down, or Prometheus cannot reach them. Check `kubectl get pods`.'
        - alert: KvasirDataUnreachable
          expr: |-
            max(kvasir_ring_partitions{ {{- $series }},state="no_owner"}) > 0
          for: 1m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'partitions of {{ $cluster }} have no live replica'
            description: 'Their keys cannot be read. Recover the nodes that `kvasir status` lists as down.'
        - alert: KvasirNoQuorum
          expr: |-
            max(kvasir_ring_partitions{ {{- $series }},state="no_quorum"}) > 0
          for: 2m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'partitions of {{ $cluster }} have lost the majority of their replicas'
            description: 'Quorum reads and writes of their keys fail. Recover the nodes that are down.'
        - alert: KvasirUnderReplicated
          expr: |-
            max(kvasir_ring_partitions{ {{- $series }},state="under_replicated"}) > 0
          for: 15m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'partitions of {{ $cluster }} are under-replicated'
            description: 'One more failure may lose the quorum. Find the node that is down with `kvasir status` and check its pod.'
        - alert: KvasirSharedMachine
          expr: |-
            max(kvasir_ring_partitions{ {{- $series }},state="shared_machine"}) > 0
          for: 15m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'replicas of the same partitions of {{ $cluster }} share a Kubernetes node'
            description: 'Its failure would lose all of these replicas. Find it under `sharedMachines` in the status and move its pods to different Kubernetes nodes.'
        - alert: KvasirNodeDown
          expr: |-
            max(kvasir_gossip_members{ {{- $series }},state="down"}) > 0
          for: 10m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'a node of {{ $cluster }} is down'
            description: 'Check its pod with `kubectl get pods` and `kubectl logs --previous`.'
        - alert: KvasirStorageFailed
          expr: |-
            max by (pod) (kvasir_storage_failed{ {{- $series }}}) > 0 or sum by (pod) (increase(kvasir_storage_failures_total{ {{- $series }}}[1h])) > 0
          for: 0m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'the disk of {{ "{{ $labels.pod }}" }} failed'
            description: 'The node stopped and will restart if it can. Repair or replace its volume; the log from that time names the file and the error.'
        - alert: KvasirDiskSilent
          expr: |-
            max by (pod) (kvasir_storage_log_wait_seconds{ {{- $series }}}) > 10
          for: 1m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'the disk of {{ "{{ $labels.pod }}" }} is not responding'
            description: 'Writes are blocked and the node is not ready. Check its volume. The node resumes automatically when the disk responds.'
        - alert: KvasirOperationFailed
          expr: |-
            max(kvasir_operations{ {{- $series }},state="failed"}) > 0
          for: 5m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'an operation of {{ $cluster }} failed'
            description: '`kvasir ring status` shows the operation and the cause. Fix the cause and retry it.'
        - alert: KvasirServesNothing
          expr: |-
            max by (pod, reason) (kvasir_node_unfit{ {{- $series }},reason!="starting"}) > 0
          for: 5m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ "{{ $labels.pod }}" }} is not serving data: {{ "{{ $labels.reason }}" }}'
            description: 'See `/readyz?verbose` on the node for the cause and the remedy.'
        - alert: KvasirVolumeCopied
          expr: |-
            sum by (pod) (increase(kvasir_peer_goodbyes_total{ {{- $series }},reason="own_id"}[10m])) > 0
          for: 0m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ "{{ $labels.pod }}" }} found another process with the same node ID'
            description: 'A volume was cloned and both nodes are running. Stop one and restart it with an empty volume.'
        - alert: KvasirOtherCluster
          expr: |-
            sum by (pod) (increase(kvasir_peer_goodbyes_total{ {{- $series }},reason="other_cluster"}[10m])) > 0
          for: 5m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ "{{ $labels.pod }}" }} is in contact with nodes of another cluster'
            description: 'A volume or seed address of another cluster is in use. The nodes reject each other; no data was mixed.'
        - alert: KvasirRequestsFail
          expr: |-
            sum by (api) (rate(kvasir_requests_total{ {{- $series }},class="5xx"}[5m])) > 0.01 * sum by (api) (rate(kvasir_requests_total{ {{- $series }}}[5m]))
          for: 10m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'more than 1% of {{ "{{ $labels.api }}" }} requests to {{ $cluster }} are failing'
            description: 'See `kvasir_problems_total` by `code` for the cause.'
        # A series appears with its first refusal, which increase() would miss. Clients and exporters probe with the commands that are left out.
        - alert: KvasirRedisRefusals
          expr: |-
            sum by (command, reason) (increase(kvasir_redis_refusals_total{ {{- $series }},command!~"acl|client|config|latency|module|slowlog"}[1h]) > 0 or (kvasir_redis_refusals_total{ {{- $series }},command!~"acl|client|config|latency|module|slowlog"} > 0 unless kvasir_redis_refusals_total{ {{- $series }}} offset 1h))
          for: 0m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ $cluster }} refuses the Redis command {{ "{{ $labels.command }}" }}: {{ "{{ $labels.reason }}" }}'
            description: 'Some libraries hide this error, and then serve stale data or stop limiting. The pod log has the reply; find the application that sends the command.'
        - alert: KvasirSlow
          expr: |-
            histogram_quantile(0.99, sum by (le, api, op) (rate(kvasir_request_duration_seconds_bucket{ {{- $series }},op=~"get|put|delete"}[5m]))) > 1
          for: 15m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'p99 {{ "{{ $labels.api }}" }} request latency of {{ $cluster }} exceeds one second'
            description: 'Check the nodes for write stalls, slow disks and CPU saturation.'
        - alert: KvasirStalls
          expr: |-
            sum by (pod) (rate(kvasir_storage_stalls_total{ {{- $series }}}[5m])) > 0
          for: 10m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'writes on {{ "{{ $labels.pod }}" }} are stalling'
            description: 'The disk cannot keep up with flushes and compactions. Use faster storage or add nodes.'
        - alert: KvasirDiskFilling
          expr: |-
            predict_linear(kvasir_disk_free_bytes{ {{- $series }}}[6h], 24 * 3600) < 0 and kvasir_disk_free_bytes{ {{- $series }}} < 0.15 * kvasir_disk_size_bytes{ {{- $series }}}
          for: 30m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'the volume of {{ "{{ $labels.pod }}" }} will be full within a day'
            description: 'Raise `spec.storage.size`. A node with a full disk stores no new values, so they have one replica fewer.'
        - alert: KvasirDiskFull
          expr: |-
            max by (pod) (kvasir_disk_full{ {{- $series }}}) > 0
          for: 5m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'the disk of {{ "{{ $labels.pod }}" }} is full'
            description: 'New values are stored only on the other nodes, with one replica fewer. Raise `spec.storage.size` or add nodes; the missing replicas are then repaired automatically.'
        # The backlog falls with each scan and rises in between, so its hourly minimum is compared.
        - alert: KvasirReclaimBacklogGrowing
          expr: |-
            min_over_time(sum(kvasir_reclaim_backlog_bytes{ {{- $series }}})[1h:1m]) - min_over_time(sum(kvasir_reclaim_backlog_bytes{ {{- $series }}})[1h:1m] offset 1h) > 64 * 1024 * 1024
          for: 2h
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'deleted and expired keys of {{ $cluster }} accumulate faster than they are erased'
            description: '`kvasir status` names any member that blocks reclaim: bring it back or replace it. If it says that writes are delayed, write less or add nodes.'
        - alert: KvasirBackgroundErrors
          expr: |-
            sum by (pod) (increase(kvasir_storage_background_errors_total{ {{- $series }}}[15m])) > 0
          for: 5m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'flushes or compactions on {{ "{{ $labels.pod }}" }} are failing'
            description: 'The pod log names the file and the error.'
        - alert: KvasirDocumentsDiffer
          expr: |-
            max(kvasir_ring_epoch{ {{- $series }}}) - min(kvasir_ring_epoch{ {{- $series }}}) > 0
          for: 10m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'nodes of {{ $cluster }} use different cluster documents'
            description: 'A node is not receiving the latest cluster document. Check its peer connections and network.'
        - alert: KvasirCertificateEnds
          expr: |-
            min by (kind) (kvasir_tls_expiry_timestamp_seconds{ {{- $series }}}) - time() < 14 * 86400
          for: 1h
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'a certificate of {{ $cluster }} expires within two weeks'
            description: 'Nodes with an expired certificate cannot reconnect after a restart. Inspect it with `kvasir cert show` and issue a new one with `kvasir cert node`.'
        - alert: KvasirCertificateEndsSoon
          expr: |-
            min by (kind) (kvasir_tls_expiry_timestamp_seconds{ {{- $series }}}) - time() < 3 * 86400
          for: 5m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'a certificate of {{ $cluster }} expires within three days'
            description: 'Nodes with an expired certificate cannot reconnect after a restart. Inspect it with `kvasir cert show` and issue a new one with `kvasir cert node`.'
        - alert: KvasirCertificatesUnusable
          expr: |-
            max by (pod) (kvasir_tls_reload_failed{ {{- $series }}}) > 0
          for: 10m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ "{{ $labels.pod }}" }} cannot load its new certificates'
            description: 'The old certificates stay in use until they expire. The pod log names the file and the error.'
        - alert: KvasirAccessFileStale
          expr: |-
            max by (pod) (kvasir_access_file_stale{ {{- $series }}}) > 0
          for: 2m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: '{{ "{{ $labels.pod }}" }} cannot load its access file'
            description: 'Removed users keep their access, and the node cannot restart. The pod log names the error.'
        - alert: KvasirAccessInvalid
          expr: |-
            max(kvasir_operator_access_invalid{kvcluster={{ $cluster | quote }}}) > 0
          for: 2m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'changes to the users of {{ $cluster }} are not applied'
            description: 'Removed users keep their access. The Degraded condition of the KVCluster names the error.'
        - alert: KvasirRevocationPending
          expr: |-
            max(kvasir_operator_revocation_pending_seconds{kvcluster={{ $cluster | quote }}}) > 180
          for: 1m
          labels:
            severity: critical
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'a node of {{ $cluster }} may still grant access that was revoked'
            description: 'The RevocationPending condition of the KVCluster names the node or the error.'
        - alert: KvasirBackupOverdue
          expr: |-
            max by (schedule) (kvasir_operator_backup_overdue{kvcluster={{ $cluster | quote }}}) > 0
          for: 5m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'a backup of {{ $cluster }} is overdue'
            description: '`kubectl describe kvbs {{ "{{ $labels.schedule }}" }}` shows the last success and the cause of the last failure.'
{{- end }}
