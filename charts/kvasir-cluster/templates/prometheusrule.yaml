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
        {{- $rules := .Files.Get "files/alerts.yaml" | replace "namespace=\"default\",kvasir_dev_cluster=\"kvasir\"" $series | replace "default/kvasir" $cluster }}
        {{- (first (fromYaml $rules).groups).rules | toYaml | nindent 8 }}
        - alert: KvasirOperatorGone
          expr: |-
            absent(kvasir_operator_hibernated{kvcluster={{ $cluster | quote }}})
          for: 10m
          labels:
            severity: warning
            cluster: {{ $cluster | quote }}
          annotations:
            summary: 'no operator of {{ $cluster }} is reporting metrics'
            description: 'The alerts on backups and access cannot fire. Check that the operator runs, and set monitoring.podMonitor=true in its chart.'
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
