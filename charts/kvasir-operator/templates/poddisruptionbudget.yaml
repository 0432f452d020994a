{{- /* With --reuse-values from an older chart, the key is absent. */}}
{{- if (.Values.disruptionBudget).enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvasir-operator.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kvasir-operator.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "kvasir-operator.selector" . | nindent 6 }}
{{- end }}
