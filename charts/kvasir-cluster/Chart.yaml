apiVersion: v2
name: kvasir-cluster
description: One Kvasir cluster, as a KVCluster for the Kvasir operator, with its alerts and dashboard.
type: application
version: 0.10.0
appVersion: 0.10.0
# Older versions reject the CRD: its validation rules exceed their cost budget.
kubeVersion: ">=1.30.0-0"
keywords: [kvasir, database, key-value]
annotations:
  # The default of spec.image.
  kvasir.dev/image: localhost/kvasir:dev
