{{- if .Values.dashboard.enabled }}
{{- /* Grafana stops updating all dashboards that share an identifier or a title, and its sidecar stores the keys of
       all ConfigMaps as files in one folder. */}}
{{- $cluster := printf "%s/%s" .Release.Namespace (include "kvasir-cluster.name" .) }}
{{- $id := printf "kvasir-%s" (sha256sum $cluster | trunc 16) }}
{{- $uid := printf "\"uid\": %q" $id }}
{{- $title := printf "\"title\": \"Kvasir %s\"" $cluster }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvasir-cluster.name" . }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvasir-cluster.labels" . | nindent 4 }}
    {{- with .Values.dashboard.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.dashboard.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  {{ $id }}.json: |-
    {{- .Files.Get "files/dashboard.json" | replace "\"uid\": \"kvasir\"" $uid | replace "\"title\": \"Kvasir\"" $title | nindent 4 }}
{{- end }}
