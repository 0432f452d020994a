# A minimal locked cluster: three nodes, replication factor 3, quorum reads and writes. Clients need a KVUser.
# kubectl apply -f examples/minimal.yaml
apiVersion: kvasir.dev/v1alpha1
kind: KVCluster
metadata:
  name: demo
spec:
  clusterName: demo
  image: localhost/kvasir:dev
  storage:
    size: 1Gi
  tls: {clients: Require}
  access: {}
