{{- $name := include "kvasir-cluster.name" . }}
{{- $effective := include "kvasir-cluster.effective" . | fromJson }}
apiVersion: kvasir.dev/v1alpha1
kind: KVCluster
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvasir-cluster.labels" . | nindent 4 }}
    {{- with .Values.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- with $effective.annotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if $effective.secure }}
    kvasir.dev/values-secure: "true"
    {{- end }}
    {{- $keep := ternary (include "kvasir-cluster.keep" . | fromYaml) dict (eq true .Values.keep) }}
    {{- with merge dict (.Values.annotations | default dict) $keep }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- toYaml $effective.spec | nindent 2 }}
