# Name of the KVCluster; defaults to the release name. At most 40 characters.
name: ""
labels: {}
annotations: {}

# Keep the KVCluster when this release is uninstalled, or Argo CD or Flux would prune it. Its volumes are kept in any
# case, unless spec.storage.retention says otherwise.
keep: false

# A new cluster requires TLS and tokens from clients, has the Redis port, and has the KVUser NAME-app with the
# connection Secret NAME-app. Set this to true to give an existing cluster the same. An upgrade that omits this value
# keeps it. false removes that user and the Redis port. Only spec.unauthenticated=true opens a cluster.
secure: null

# `grants`, `token`, `tokenFrom` and `secretMetadata` of that KVUser. By default it may read and write all buckets.
# An upgrade that omits `grants` or `token` keeps them.
app: {}

# The KVCluster spec; `kubectl explain kvcluster.spec` lists the fields. Keep your values in a file and pass it to
# every upgrade (-f my-values.yaml): omitted values revert to the defaults here.
#
# On install, the chart fills in clusterName (the KVCluster's name), image (see Chart.yaml), storage.size (20Gi, or that of retained volumes) and
# tls (operator-managed certificates). An upgrade keeps the cluster's current value where omitting it
# - could not be reverted: clusterName, storage.size, storage.storageClassName, replication.factors, ring
# - would change consistency: the other fields of replication
# - would lower security: access, tls, tls.clients, networkPolicy.clients, networkPolicy.metrics,
#   clientService.loadBalancerSourceRanges
# Tools that use `helm template`, such as Argo CD, cannot read the current values: set all of these explicitly.
#
# A new cluster has 3 nodes unless spec.nodes is set. An upgrade keeps the current count until you set or change that
# value. If `kubectl scale` or an autoscaler has set the count, Helm 4 may report a conflict; --force-conflicts
# applies your value. Leave spec.nodes out if you scale that way, so that `helm rollback` keeps the count too.
spec: {}

# Alerting rules. Requires the CRDs of the Prometheus operator; to collect the metrics, set
# spec.monitoring.podMonitor here and monitoring.podMonitor in the operator's chart.
prometheusRule:
  enabled: false
  # Labels for Prometheus to select the PrometheusRule by.
  labels: {}

# A Grafana dashboard in a ConfigMap, for Grafana's sidecar.
dashboard:
  enabled: false
  labels:
    grafana_dashboard: "1"
  annotations: {}
