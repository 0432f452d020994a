# Three nodes without the operator: the least that a Kvasir needs from Kubernetes. Names, probes and settings are those
# that the operator gives its pods. The cluster is formed by `POST /v1/cluster/init` on any node.
apiVersion: v1
kind: Service
metadata: {name: ring}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: ring}
  ports: [{name: http, port: 8098}, {name: peer, port: 8099}, {name: admin, port: 9098}]
---
apiVersion: v1
kind: Service
metadata: {name: ring-client}
spec:
  selector: {app: ring}
  ports: [{name: http, port: 8098}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: ring}
spec:
  serviceName: ring
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: ring}}
  template:
    metadata: {labels: {app: ring}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 20
      securityContext: {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: ring}}}
      containers:
        - name: node
          image: localhost/kvasir:dev
          imagePullPolicy: IfNotPresent
          args: [serve]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: KVASIR_NODE__MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: KVASIR_NODE__ADVERTISE, value: $(POD).ring.$(NAMESPACE).svc.cluster.local}
            - {name: KVASIR_NODE__SEEDS, value: "ring-0.ring.$(NAMESPACE).svc.cluster.local:8099,ring-1.ring.$(NAMESPACE).svc.cluster.local:8099,ring-2.ring.$(NAMESPACE).svc.cluster.local:8099"}
            - {name: KVASIR_NODE__DATA_DIR, value: /data/kvasir}
            - {name: KVASIR_HTTP__LISTEN, value: "0.0.0.0:8098"}
            - {name: KVASIR_PEER__LISTEN, value: "0.0.0.0:8099"}
            - {name: KVASIR_ADMIN__LISTEN, value: "0.0.0.0:9098"}
            - {name: KVASIR_ADMIN__TOKEN_FILE, value: /secret/token}
            - {name: KVASIR_UNAUTHENTICATED, value: "true"}
          ports: [{name: http, containerPort: 8098}, {name: peer, containerPort: 8099}, {name: admin, containerPort: 9098}]
          startupProbe: {httpGet: {path: /startupz, port: admin}, periodSeconds: 1, failureThreshold: 120}
          readinessProbe: {httpGet: {path: /readyz, port: admin}, periodSeconds: 2}
          livenessProbe: {httpGet: {path: /livez, port: admin}, periodSeconds: 10, failureThreshold: 6}
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 256Mi}}
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /data}, {name: token, mountPath: /secret, readOnly: true}]
      volumes: [{name: token, secret: {secretName: ring-token}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
