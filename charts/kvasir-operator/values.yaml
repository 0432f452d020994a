# Image of the operator. A packaged chart defaults to that of its release, a checkout to the one built in the README.
image:
  repository: localhost/kvasir-operator
  # The chart's appVersion when empty.
  tag: dev
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Kvasir's CRDs, shared by all releases in a Kubernetes cluster.
crds:
  # Install and upgrade the CRDs with this release, unless another release or kubectl installed them.
  install: true
  # Take over CRDs installed by another release or kubectl. Requires Helm's --take-ownership.
  adopt: false
  # Keep the CRDs, and therefore every KVCluster, when this release is uninstalled or pruned.
  keep: true

# Manage KVClusters in all namespaces, using a ClusterRole. If false, only in the release's namespace, using a Role.
allNamespaces: false

# Number of operator pods. One is elected leader; the others stand by.
replicas: 1

# A PodDisruptionBudget that lets one operator pod be evicted at a time; useful with several replicas.
disruptionBudget:
  enabled: false

# Log filter, such as `info` or `info,kvasir_operator=debug`. Logs are JSON.
logFilter: info

resources:
  requests: {cpu: 20m, memory: 64Mi}
  limits: {memory: 128Mi}

# Pod security context. On platforms that assign user IDs, such as OpenShift, set runAsUser and runAsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile: {type: RuntimeDefault}

# Container security context.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

serviceAccount:
  # If false, the ServiceAccount `name` must exist and have the permissions that this chart would grant.
  create: true
  # Derived from the release name when empty.
  name: ""
  annotations: {}

# Create the Roles, ClusterRoles and their bindings.
rbac:
  create: true
  # Add a ClusterRole to read Nodes and PersistentVolumes, which `spec.repair.replaceAfterSeconds` of a KVCluster
  # requires. Implied by allNamespaces.
  workers: false

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

monitoring:
  # A PodMonitor for the operator's own metrics, which the alerts of the kvasir-cluster chart use. It needs the CRDs of
  # the Prometheus operator.
  podMonitor: false
  interval: 30s
  labels: {}
