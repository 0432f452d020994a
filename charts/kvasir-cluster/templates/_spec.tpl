{{/* The values combined with the live KVCluster, as JSON with the fields spec, secure and wasSecure. */}}
{{- define "kvasir-cluster.effective" }}
{{- $name := include "kvasir-cluster.name" . }}
{{- /* The KVCluster as it is. Nothing before it is installed, and where helm asks no cluster, as `helm template`. Without
       the definition an install ends in helm's own words about that, which are clearer than those of a lookup. */}}
{{- $live := dict }}
{{- if or .Release.IsUpgrade (.Capabilities.APIVersions.Has "kvasir.dev/v1alpha1") }}
{{- $live = lookup "kvasir.dev/v1alpha1" "KVCluster" .Release.Namespace $name }}
{{- end }}
{{- $there := dig "spec" dict $live }}
{{- $spec := deepCopy .Values.spec }}
{{- /* Left out means as it is for what can never be taken back: an upgrade with one --set must not grow volumes. */}}
{{- $kept := pick $there "clusterName" "replication" "ring" }}
{{- with $there.storage }}
{{- $_ := set $kept "storage" (pick . "size" "storageClassName") }}
{{- end }}
{{- /* Own certificates and those of the operator do not mix: what is said at all is said whole. */}}
{{- if and (hasKey $there "tls") (not (hasKey $spec "tls")) }}
{{- $_ := set $kept "tls" $there.tls }}
{{- end }}
{{- /* Security is lowered only on request. `merge` would overwrite an explicit false or [], so keys are tested. */}}
{{- if and (hasKey $there "access") (not (hasKey $spec "access")) (not $spec.unauthenticated) }}
{{- $_ := set $kept "access" $there.access }}
{{- end }}
{{- range $part, $fields := dict "networkPolicy" (list "clients" "metrics") "clientService" (list "loadBalancerSourceRanges") }}
{{- range $field := $fields }}
{{- if and (dig $part $field list $there) (not (hasKey (dig $part dict $spec) $field)) }}
{{- $_ := set $kept $part (set (dig $part dict $kept) $field (index $there $part $field)) }}
{{- end }}
{{- end }}
{{- end }}
{{- $secure := .Values.secure }}
{{- $wasSecure := eq "true" (dig "metadata" "annotations" "kvasir.dev/values-secure" "" $live) }}
{{- if not (kindIs "bool" $secure) }}
{{- $secure = $wasSecure }}
{{- end }}
{{- $ownCertificates := or (dig "tls" "secretName" "" $spec) (dig "tls" "secretName" "" $kept) }}
{{- if and $ownCertificates $secure }}
{{- fail "secure=true cannot require TLS with spec.tls.secretName, whose key `levels` decides that. try: secure=false with spec.access, spec.clientService.redis and a KVUser" }}
{{- end }}
{{- if and $spec.unauthenticated $secure }}
{{- fail "spec.unauthenticated contradicts secure=true. try: --set secure=false" }}
{{- end }}
{{- if and (not $ownCertificates) (or $secure (eq "Require" (dig "tls" "clients" "" $there))) }}
{{- $_ := set $kept "tls" (set (dig "tls" dict $kept) "clients" "Require") }}
{{- end }}
{{- if $secure }}
{{- $_ := set $kept "access" (dig "access" dict $kept) }}
{{- if not (hasKey (dig "clientService" dict $spec) "redis") }}
{{- $_ := set $kept "clientService" (set (dig "clientService" dict $kept) "redis" true) }}
{{- end }}
{{- end }}
{{- $filled := dict "clusterName" $name "image" (index .Chart.Annotations "kvasir.dev/image") "storage" (dict "size" "20Gi") }}
{{- /* A cluster that runs without certificates goes on so until somebody asks for them. */}}
{{- if not $live }}
{{- $_ := set $filled "tls" dict }}
{{- end }}
{{- /* As long as the values say what they said, the number of nodes belongs to whoever scaled them since. */}}
{{- $nodes := $spec.nodes | int | toString }}
{{- if eq $nodes (dig "metadata" "annotations" "kvasir.dev/values-nodes" "" $live) }}
{{- $_ := set $spec "nodes" $there.nodes }}
{{- end }}
{{- toJson (dict "spec" (merge $spec $kept $filled) "secure" $secure "wasSecure" $wasSecure) }}
{{- end }}
