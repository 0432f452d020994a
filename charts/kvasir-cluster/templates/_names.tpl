{{- define "kvasir-cluster.name" -}}
{{- $name := .Values.name | default .Release.Name -}}
{{- if gt (len $name) 40 -}}
{{- fail (printf "the KVCluster name %q is longer than 40 characters. try: --set name=..." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "kvasir-cluster.labels" -}}
app.kubernetes.io/name: kvasir-cluster
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end -}}

{{/* The series of this cluster's pods. */}}
{{- define "kvasir-cluster.series" -}}
namespace={{ .Release.Namespace | quote }},kvasir_dev_cluster={{ include "kvasir-cluster.name" . | quote }}
{{- end -}}

{{/* Annotations that keep Helm, Argo CD and Flux from deleting an object. */}}
{{- define "kvasir-cluster.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end -}}
