{{- $name := include "kvasir-cluster.name" . }}
{{- $effective := include "kvasir-cluster.effective" . | fromJson }}
{{- if $effective.secure }}
{{- $user := printf "%s-app" $name }}
{{- /* An upgrade that omits these must neither widen the grants nor rotate the token. */}}
{{- $there := dict }}
{{- if $effective.wasSecure }}
{{- $there = dig "spec" dict (lookup "kvasir.dev/v1alpha1" "KVUser" .Release.Namespace $user) }}
{{- end }}
{{- $app := .Values.app | default dict }}
{{- $all := list (dict "bucket" "*" "may" (list "read" "write")) }}
apiVersion: kvasir.dev/v1alpha1
kind: KVUser
metadata:
  name: {{ $user }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvasir-cluster.labels" . | nindent 4 }}
  {{- if .Values.keep }}
  annotations:
    helm.sh/resource-policy: keep
  {{- end }}
spec:
  cluster: {{ $name }}
  secretName: {{ $user }}
  grants:
    {{- dig "grants" (dig "grants" $all $there) $app | toYaml | nindent 4 }}
  {{- with mergeOverwrite (dig "token" dict $there) (dig "token" dict $app) }}
  token:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
