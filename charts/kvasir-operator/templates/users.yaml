{{- /* Who may view, edit or administer a namespace may do the same with its Kvasir resources. These roles come with the
       definition: whoever installs that has the rights to make them. */}}
{{- if and .Values.rbac.create .Values.crds.install }}
{{- $name := include "kvasir-operator.wideName" . }}
{{- $labels := include "kvasir-operator.labels" . }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-view
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kvasir.dev]
    resources:
      - kvclusters
      - kvclusters/scale
      - kvclusters/status
      - kvbackups
      - kvbackups/status
      - kvbackupschedules
      - kvbackupschedules/status
      - kvusers
      - kvusers/status
      - kvbuckets
      - kvbuckets/status
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-edit
  labels:
    {{- $labels | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [kvasir.dev]
    resources: [kvclusters, kvclusters/scale, kvbackups, kvbackupschedules, kvusers, kvbuckets]
    verbs: [create, delete, deletecollection, patch, update]
{{- end }}
