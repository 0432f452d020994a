# A locked cluster, a bucket, a user and an application. Put your own image into the Deployment.
apiVersion: kvasir.dev/v1alpha1
kind: KVCluster
metadata: {name: store}
spec:
  clusterName: store
  image: localhost/kvasir:dev
  nodes: 3
  storage: {size: 1Gi}
  access: {}
---
apiVersion: kvasir.dev/v1alpha1
kind: KVBucket
metadata: {name: carts}
spec:
  cluster: store
  ttlSeconds: 604800
---
apiVersion: kvasir.dev/v1alpha1
kind: KVUser
metadata: {name: shop}
spec:
  cluster: store
  grants:
    - {bucket: carts, may: [read, write]}
    - {bucket: redis-0, may: [read, write]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      containers:
        - name: shop
          image: localhost/your-application:1
          envFrom:
            - secretRef: {name: shop-kvasir}
          volumeMounts:
            - {name: kvasir, mountPath: /etc/kvasir/connection, readOnly: true}
      volumes:
        - name: kvasir
          secret: {secretName: shop-kvasir}
