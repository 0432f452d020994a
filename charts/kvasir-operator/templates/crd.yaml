{{- /* The definitions as crdgen wrote them, with what makes them part of the release. As text: reading them into values
       would turn their whole numbers into fractions. Those that belong to another release, or were applied by kubectl,
       are left as they are: the notes say so. */}}
{{- if and .Values.crds.install (not (include "kvasir-operator.definitionOwner" .)) }}
{{- range $name := list "kvclusters" "kvbackups" "kvbackupschedules" "kvusers" "kvbuckets" }}
{{- $text := $.Files.Get (printf "files/%s.kvasir.dev.yaml" $name) }}
{{- $head := printf "metadata:\n  name: %s.kvasir.dev\n" $name }}
{{- if not (contains $head $text) }}
{{- fail "a CRD in files/ has an unexpected header: regenerate it with crdgen" }}
{{- end }}
{{- $lines := list (trimSuffix "\n" $head) "  labels:" (include "kvasir-operator.labels" $ | indent 4) }}
{{- if $.Values.crds.keep }}
{{- $lines = concat $lines (list "  annotations:" "    helm.sh/resource-policy: keep") }}
{{- $lines = append $lines "    argocd.argoproj.io/sync-options: Prune=false,Delete=false" }}
{{- $lines = append $lines "    kustomize.toolkit.fluxcd.io/prune: disabled" }}
{{- end }}
---
{{ $text | replace $head (printf "%s\n" (join "\n" $lines)) }}
{{- end }}
{{- end }}
