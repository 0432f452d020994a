apiVersion: v2
name: kvasir-operator
description: The operator of Kvasir, a Dynamo-style key-value store, with its KVCluster resource.
type: application
version: 0.7.0
appVersion: 0.7.0
# Older ones refuse the definition: they count its rules as too expensive.
kubeVersion: ">=1.30.0-0"
keywords: [kvasir, database, key-value, operator]
