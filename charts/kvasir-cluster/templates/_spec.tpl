{{/* The values combined with the live KVCluster, as JSON with the fields spec, annotations, secure, wasSecure and isOpen. */}}
{{- define "kvasir-cluster.effective" }}
{{- $name := include "kvasir-cluster.name" . }}
{{- /* The KVCluster as it is. Nothing before it is installed, and where helm asks no cluster, as `helm template`. Without
       the definition an install ends in helm's own words about that, which are clearer than those of a lookup. */}}
{{- $live := dict }}
{{- $hasServer := false }}
{{- if or .Release.IsUpgrade (.Capabilities.APIVersions.Has "kvasir.dev/v1alpha1") }}
{{- $live = lookup "kvasir.dev/v1alpha1" "KVCluster" .Release.Namespace $name }}
{{- /* Even an empty list shows that there is a server. */}}
{{- $hasServer = not (empty (or $live (lookup "kvasir.dev/v1alpha1" "KVCluster" .Release.Namespace ""))) }}
{{- end }}
{{- $there := dig "spec" dict $live }}
{{- $spec := deepCopy .Values.spec }}
{{- /* Left out means as it is for what can never be taken back: an upgrade with one --set must not grow volumes. */}}
{{- $kept := pick $there "clusterName" "ring" }}
{{- with $there.replication }}
{{- $replication := deepCopy . }}
{{- /* `merge` would overwrite an explicit false. */}}
{{- range $field, $_ := $spec.replication }}
{{- $_ := unset $replication $field }}
{{- end }}
{{- $_ := set $kept "replication" $replication }}
{{- end }}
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
{{- $ownCertificates := or (dig "tls" "secretName" "" $spec) (dig "tls" "secretName" "" $kept) }}
{{- $hasOpenVolumes := false }}
{{- if and $hasServer (not $live) }}
{{- $sizes := list }}
{{- range dig "items" list (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "") }}
{{- $record := dig "metadata" "annotations" "kvasir.dev/protection" "" . }}
{{- if eq $name (dig "metadata" "labels" "kvasir.dev/cluster" "" .) }}
{{- $sizes = append $sizes (dig "spec" "resources" "requests" "storage" "" .) | compact | uniq }}
{{- if $record }}
{{- $hasOpenVolumes = not (or (fromJson $record).lockedByDefault (fromJson $record).access) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Nor must a reinstall grow retained volumes. */}}
{{- if eq 1 (len $sizes) }}
{{- $_ := set $kept "storage" (dict "size" (first $sizes)) }}
{{- else if and $sizes (not (dig "storage" "size" "" $spec)) }}
{{- fail (printf "the retained volumes have the sizes %s, and could grow for good. try: --set spec.storage.size=SIZE" (join ", " $sizes)) }}
{{- end }}
{{- end }}
{{- $ownUsers := or (hasKey $spec "access") (dig "config" "access" "file" "" $spec) }}
{{- $isLockedAsNew := and $hasServer (not (or $live $hasOpenVolumes $spec.unauthenticated)) }}
{{- $secure := .Values.secure }}
{{- $wasSecure := eq "true" (dig "metadata" "annotations" "kvasir.dev/values-secure" "" $live) }}
{{- if not (kindIs "bool" $secure) }}
{{- $secure = $wasSecure }}
{{- /* The operator locks a new cluster in any case. But if it created the user, `app` could not change it later.
       `helm template` cannot tell that a cluster is new, so only `app` itself decides there. */}}
{{- if not (or $live $spec.unauthenticated $ownCertificates) }}
{{- $byHand := or $ownUsers (dig "config" "tls" "dir" "" $spec) }}
{{- $secure = or (not (empty .Values.app)) (and $isLockedAsNew (not $byHand)) }}
{{- end }}
{{- else if not $secure }}
{{- /* Otherwise the operator would add the Redis port and the user by default. */}}
{{- if not (hasKey (dig "clientService" dict $spec) "redis") }}
{{- $_ := set $kept "clientService" (set (dig "clientService" dict $kept) "redis" false) }}
{{- end }}
{{- if and $isLockedAsNew (not $ownUsers) }}
{{- $_ := set $kept "access" dict }}
{{- end }}
{{- end }}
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
{{- /* An open cluster may be locked later, and a rollback to an empty object would make that null. */}}
{{- $_ := set $filled "tls" (ternary (dict "clients" "Prefer") dict (and (not $ownCertificates) (not (empty $spec.unauthenticated)))) }}
{{- end }}
{{- $nodes := include "kvasir-cluster.nodes" (dict "asked" $spec.nodes "live" $live "hasServer" $hasServer) | fromJson }}
{{- $spec = merge (omit $spec "nodes") $nodes.spec $kept $filled }}
{{- $lockedByDefault := dig "status" "protection" "lockedByDefault" (not (or $live $hasOpenVolumes)) $live }}
{{- $isOpen := and (not (hasKey $spec "access")) (or $spec.unauthenticated (not $lockedByDefault)) }}
{{- toJson (dict "spec" $spec "annotations" $nodes.annotations "secure" $secure "wasSecure" $wasSecure "isOpen" $isOpen) }}
{{- end }}

{{/* The manifest's spec.nodes, if any, and the annotations by which the next upgrade decides, as JSON.

     A rollback applies a stored manifest, so a count in it would undo later scaling. But removing the count from
     a manifest resets it to the CRD's default. So it is left out wherever that changes nothing. */}}
{{- define "kvasir-cluster.nodes" }}
{{- $default := 3 }}
{{- $asked := int .asked }}
{{- $current := dig "spec" "nodes" 0 .live | int }}
{{- $askedBefore := dig "metadata" "annotations" "kvasir.dev/values-nodes" "" .live | int }}
{{- $wasOmitted := eq "true" (dig "metadata" "annotations" "kvasir.dev/nodes-omitted" "" .live) }}
{{- /* Until the values name another count, it belongs to whoever scaled the cluster since. */}}
{{- $changed := and (ne $asked 0) (ne $asked $askedBefore) }}
{{- $count := ternary $asked $current $changed }}
{{- $omitted := false }}
{{- if .live }}
{{- $allDefault := and (eq $current $default) (has $asked (list 0 $default)) }}
{{- $omitted = or $allDefault (and $wasOmitted (not $changed)) }}
{{- else if eq $asked $default }}
{{- /* `helm template` must print what it is given. */}}
{{- $omitted = .hasServer }}
{{- else }}
{{- $omitted = eq $asked 0 }}
{{- end }}
{{- $annotations := ternary (dict "kvasir.dev/nodes-omitted" "true") dict $omitted }}
{{- with $asked | default $askedBefore }}
{{- $_ := set $annotations "kvasir.dev/values-nodes" (toString .) }}
{{- end }}
{{- toJson (dict "spec" (ternary dict (dict "nodes" $count) $omitted) "annotations" $annotations) }}
{{- end }}
