# Three nodes and three copies, with TLS, tokens and the Redis port. An application needs only the Secret demo-app.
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
