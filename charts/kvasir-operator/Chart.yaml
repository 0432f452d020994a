apiVersion: v2
name: kvasir-operator
description: The Kubernetes operator and CRDs for Kvasir, a Dynamo-style key-value store.
type: application
version: 0.10.0
appVersion: 0.10.0
# Older versions reject the CRD: its validation rules exceed their cost budget.
kubeVersion: ">=1.30.0-0"
keywords: [kvasir, database, key-value, operator]
