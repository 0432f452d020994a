{{- $name := include "kvasir-cluster.name" . }}
{{- $effective := include "kvasir-cluster.effective" . | fromJson }}
{{- if $effective.secure }}
{{- $user := printf "%s-app" $name }}
{{- /* An upgrade that omits these must neither widen the grants nor rotate the token. */}}
{{- $live := dict }}
{{- if $effective.wasSecure }}
{{- $live = lookup "kvasir.dev/v1alpha1" "KVUser" .Release.Namespace $user }}
{{- end }}
{{- $there := dig "spec" dict $live }}
{{- /* Only what earlier values set is kept. A default, or a field that `kubectl patch` set, stays out of the release:
       a rollback would revert it, or fail with a conflict. */}}
{{- $token := dict }}
{{- range $field, $default := dict "revision" 0 "overlapSeconds" 86400 }}
{{- $value := dig "token" $field $default $there | int }}
{{- $isOurs := ne $value $default }}
{{- range dig "metadata" "managedFields" list $live }}
{{- if and (hasKey (dig "fieldsV1" "f:spec" "f:token" dict .) (print "f:" $field)) (not (hasPrefix "helm" .manager)) }}
{{- $isOurs = false }}
{{- end }}
{{- end }}
{{- if $isOurs }}
{{- $_ := set $token $field $value }}
{{- end }}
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
    {{- include "kvasir-cluster.keep" . | nindent 4 }}
  {{- end }}
spec:
  cluster: {{ $name }}
  secretName: {{ $user }}
  grants:
    {{- dig "grants" (dig "grants" $all $there) $app | toYaml | nindent 4 }}
  {{- with mergeOverwrite $token (dig "token" dict $app) }}
  token:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with pick $app "tokenFrom" "secretMetadata" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
