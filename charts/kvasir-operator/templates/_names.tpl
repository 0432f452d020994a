{{/* Name of every object; the release's name where it says what it is already. */}}
{{- define "kvasir-operator.name" -}}
{{- if contains "kvasir-operator" .Release.Name -}}
{{- .Release.Name | trunc 53 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-kvasir-operator" .Release.Name | trunc 53 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{/* Cluster-wide objects carry the namespace too: two releases must not share one. */}}
{{- define "kvasir-operator.wideName" -}}
{{- printf "%s-%s" .Release.Namespace (include "kvasir-operator.name" .) -}}
{{- end -}}

{{- define "kvasir-operator.selector" -}}
app.kubernetes.io/name: kvasir-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "kvasir-operator.labels" -}}
{{ include "kvasir-operator.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end -}}

{{/* Whose an object is that every release would make under one name: nothing where there is none, or where it is this
     release's; otherwise words for whose it is. Helm refuses to install over it. */}}
{{- define "kvasir-operator.owner" -}}
{{- $live := lookup .apiVersion .kind .namespace .name -}}
{{- if $live -}}
{{- $about := dig "metadata" "annotations" dict $live -}}
{{- $release := get $about "meta.helm.sh/release-name" -}}
{{- $namespace := get $about "meta.helm.sh/release-namespace" -}}
{{- if not $release -}}
no release
{{- else if or (ne $release .release.Name) (ne $namespace .release.Namespace) -}}
{{ printf "release %s in namespace %s" $release $namespace }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "kvasir-operator.definitionOwner" -}}
{{- if not .Values.crds.adopt -}}
{{- $definition := dict "apiVersion" "apiextensions.k8s.io/v1" "kind" "CustomResourceDefinition" "namespace" "" -}}
{{- include "kvasir-operator.owner" (merge $definition (dict "name" "kvclusters.kvasir.dev" "release" .Release)) -}}
{{- end -}}
{{- end -}}

{{- define "kvasir-operator.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- .Values.serviceAccount.name | default (include "kvasir-operator.name" .) -}}
{{- else -}}
{{- required "serviceAccount.name is required when serviceAccount.create is false" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}
