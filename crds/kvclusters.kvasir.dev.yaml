# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvclusters.kvasir.dev
spec:
  group: kvasir.dev
  names:
    categories:
    - all
    kind: KVCluster
    plural: kvclusters
    shortNames:
    - kvc
    singular: kvcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Desired number of nodes
      jsonPath: .spec.nodes
      name: Nodes
      type: integer
    - description: Number of ready nodes
      jsonPath: .status.readyNodes
      name: Ready
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Available")].status
      name: Available
      type: string
    - jsonPath: .status.conditions[?(@.type=="Progressing")].status
      name: Progressing
      type: string
    - jsonPath: .status.conditions[?(@.type=="Degraded")].status
      name: Degraded
      type: string
    - jsonPath: .status.version
      name: Version
      type: string
    - description: Whether clients need credentials
      jsonPath: .status.access.mode
      name: Access
      type: string
    - description: Current replication factors
      jsonPath: .status.ring.factors
      name: Copies
      type: string
    - jsonPath: .status.phase
      name: Phase
      priority: 1
      type: string
    - jsonPath: .status.ring.epoch
      name: Epoch
      priority: 1
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A cluster of Kvasir, a Dynamo-style key-value store, managed by the Kvasir
          operator.
        properties:
          spec:
            description: >-
              Desired state of a Kvasir cluster. Each node is a pod, and each rack a
              StatefulSet.
            properties:
              access:
                description: |-
                  Require credentials: those of the cluster's KVUsers, and of an optional access file. If
                  unset, a cluster that was created locked requires them too, and gets the KVUser `NAME-app`.
                  In any other, every client can read and write.
                properties:
                  secretName:
                    description: |-
                      Optional Secret in the same namespace with a hand-written access file under the key
                      `access.yaml`. The operator checks it and adds the KVUsers. Changes reach the nodes within
                      about two minutes.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
              clientService:
                default:
                  annotations: {}
                  loadBalancerSourceRanges: []
                  type: ClusterIP
                description: The Service that clients use.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations of the client Service, such as load balancer settings.
                    maxProperties: 32
                    type: object
                  loadBalancerClass:
                    description: |-
                      Load balancer implementation for a Service of type LoadBalancer. Defaults to the platform's
                      own.
                    maxLength: 253
                    minLength: 1
                    type: string
                  loadBalancerSourceRanges:
                    default: []
                    description: |-
                      Client IP ranges allowed through the load balancer, such as 10.0.0.0/8. If empty, all are
                      allowed.
                    items:
                      maxLength: 64
                      type: string
                    maxItems: 32
                    type: array
                  redis:
                    description: |-
                      Also serve the Redis protocol, on port 6379. Requires access control; clients send their
                      token as the password. Defaults to true in a cluster that was created locked.
                    type: boolean
                  type:
                    default: ClusterIP
                    description: |-
                      Type of the client Service. ClusterIP is reachable only inside Kubernetes, NodePort adds a
                      port on every Kubernetes node, and LoadBalancer adds an external load balancer.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
              clusterName:
                description: Name of the cluster, stored on its volumes to detect mix-ups. Immutable.
                maxLength: 63
                minLength: 1
                pattern: ^[a-zA-Z0-9]([-_.a-zA-Z0-9]*[a-zA-Z0-9])?$
                type: string
                x-kubernetes-validations:
                - message: "clusterName cannot change: it is stored in the cluster document; create another KVCluster"
                  rule: self == oldSelf
              config:
                default: {}
                description: |-
                  Node settings by section, as `kvasir config example` prints them. The operator checks them,
                  and restarts no pod for an invalid one. If the image is newer than the operator, or its
                  version is not known yet, they are tried on one pod instead.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              disruptionBudget:
                default:
                  enabled: true
                  maxUnavailable: 1
                description: >-
                  The PodDisruptionBudget, which limits evictions such as those of `kubectl
                  drain`.
                properties:
                  enabled:
                    default: true
                    description: |-
                      Create the budget. Without one, draining several Kubernetes nodes at once can make data
                      unavailable.
                    type: boolean
                  maxUnavailable:
                    default: 1
                    description: |-
                      Pods that may be evicted at once; one fewer while the DisruptionAllowed condition is false.
                      More than 1 can leave keys without a quorum. The operator's own rollouts always restart
                      one node at a time.
                    format: int32
                    maximum: 512.0
                    minimum: 1.0
                    type: integer
                type: object
              featureLevelMax:
                description: |-
                  Keeps the feature level from rising above this, so that `image` can be rolled back.
                  Changing or removing it starts a rolling restart.
                format: int32
                maximum: 255.0
                minimum: 8.0
                type: integer
              fixedUser:
                default: true
                description: |-
                  Run the nodes as user and group 65532. Disable this on platforms that assign user IDs, such
                  as OpenShift.
                type: boolean
              hibernated:
                default: false
                description: |-
                  Stop all nodes and keep their volumes. When set back to false, the nodes restart with their
                  data.
                type: boolean
              image:
                description: >-
                  Container image of the nodes, with a tag or digest. Changing it starts a
                  rolling restart.
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              imagePullPolicy:
                default: IfNotPresent
                description: Pull policy for the node image.
                enum:
                - IfNotPresent
                - Always
                - Never
                type: string
              imagePullSecrets:
                default: []
                description: Secrets in the same namespace for pulling the image.
                items:
                  description: The name of a Secret in the same namespace.
                  properties:
                    name:
                      description: Name of the Secret.
                      maxLength: 253
                      minLength: 1
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              jobs:
                default:
                  podTemplate: {}
                  resources:
                    limits: {}
                    requests: {}
                description: Resources and placement of the pods that back up and restore the cluster.
                properties:
                  podTemplate:
                    default: {}
                    description: |-
                      These pods inherit `metadata.annotations` from `spec.podTemplate`, and from its `spec` the
                      fields `nodeSelector`, `tolerations`, `affinity.nodeAffinity`, `priorityClassName`,
                      `runtimeClassName` and `schedulerName`. Any of them that is set here replaces the inherited
                      value. You can also set `metadata.labels`, and `env` and `envFrom` of the container `kvasir`
                      in `spec.containers`.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  resources:
                    default:
                      limits: {}
                      requests: {}
                    description: CPU and memory of these pods.
                    properties:
                      limits:
                        additionalProperties:
                          description: A number, or a quantity such as 500m or 2Gi.
                          maxItems: 0
                          maxLength: 32
                          maxProperties: 0
                          minItems: 1
                          minProperties: 1
                          minimum: 0.0
                          not:
                            enum:
                            - true
                            - false
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                          x-kubernetes-preserve-unknown-fields: true
                        default: {}
                        description: |-
                          Resource limits, merged over the default `memory: 512Mi`, which is raised to fit a larger
                          request.
                        maxProperties: 8
                        type: object
                      requests:
                        additionalProperties:
                          description: A number, or a quantity such as 500m or 2Gi.
                          maxItems: 0
                          maxLength: 32
                          maxProperties: 0
                          minItems: 1
                          minProperties: 1
                          minimum: 0.0
                          not:
                            enum:
                            - true
                            - false
                          pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                          x-kubernetes-preserve-unknown-fields: true
                        default: {}
                        description: |-
                          Resource requests, merged over the defaults `cpu: 100m` and `memory: 128Mi`. A default is
                          lowered to fit a smaller limit.
                        maxProperties: 8
                        type: object
                    type: object
                type: object
              monitoring:
                default:
                  interval: 30s
                  labels: {}
                  metricRelabelings: []
                  podMonitor: false
                  relabelings: []
                description: Prometheus monitoring of the nodes.
                properties:
                  interval:
                    default: 30s
                    description: Scrape interval of the PodMonitor.
                    maxLength: 16
                    pattern: ^[0-9]+(ms|s|m|h)$
                    type: string
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Labels of the PodMonitor, for Prometheus to select it by.
                    maxProperties: 16
                    type: object
                  metricRelabelings:
                    default: []
                    description: |-
                      The PodMonitor's `metricRelabelings`, applied to scraped samples, for example to drop
                      metrics.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                  podMonitor:
                    default: false
                    description: Create a PodMonitor. Requires the CRDs of the Prometheus operator.
                    type: boolean
                  relabelings:
                    default: []
                    description: The PodMonitor's `relabelings`, applied to targets before scraping.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                type: object
              networkPolicy:
                default:
                  clients: []
                  enabled: true
                  istioAmbient: false
                  metrics: []
                description: NetworkPolicy for the nodes. Effective only if the network plugin enforces it.
                properties:
                  clients:
                    default: []
                    description: NetworkPolicy peers allowed to reach the client port. If empty, all are allowed.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          description: Selects an IP range. Cannot be combined with podSelector or namespaceSelector.
                          properties:
                            cidr:
                              description: IP range in CIDR notation, such as 10.0.0.0/8.
                              maxLength: 64
                              type: string
                            except:
                              description: IP ranges to exclude from cidr.
                              items:
                                maxLength: 64
                                type: string
                              maxItems: 32
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Selects namespaces by label. Without podSelector, all their pods match.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        podSelector:
                          description: >-
                            Selects pods by label, in this namespace or in those matched by
                            namespaceSelector.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      type: object
                    maxItems: 32
                    type: array
                  enabled:
                    default: true
                    description: |-
                      Create a NetworkPolicy that admits the cluster's nodes to the peer and admin ports, clients
                      to the client port, and the operator and metrics scrapers to the admin port.
                    type: boolean
                  istioAmbient:
                    default: false
                    description: |-
                      Admit the traffic of Istio's ambient mode: port 15008, and kubelet probes from Istio's
                      link-local address. Through that port, a source that may reach one port can reach all, so
                      restrict them with an AuthorizationPolicy.
                    type: boolean
                  metrics:
                    default: []
                    description: |-
                      NetworkPolicy peers allowed to scrape metrics on the admin port. If empty, all namespaces
                      are allowed when `spec.monitoring.podMonitor` is true, and none otherwise.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          description: Selects an IP range. Cannot be combined with podSelector or namespaceSelector.
                          properties:
                            cidr:
                              description: IP range in CIDR notation, such as 10.0.0.0/8.
                              maxLength: 64
                              type: string
                            except:
                              description: IP ranges to exclude from cidr.
                              items:
                                maxLength: 64
                                type: string
                              maxItems: 32
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Selects namespaces by label. Without podSelector, all their pods match.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        podSelector:
                          description: >-
                            Selects pods by label, in this namespace or in those matched by
                            namespaceSelector.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      type: object
                    maxItems: 32
                    type: array
                type: object
              nodes:
                default: 3
                description: |-
                  Total number of Kvasir nodes across all racks, 1 to 512; `kubectl scale` sets this field. A
                  new node receives its share of the data. A removed node first transfers its data to the
                  others. Removing the field resets it to the default.
                format: int32
                maximum: 512.0
                minimum: 1.0
                type: integer
              objectMetadata:
                default:
                  annotations: {}
                  labels: {}
                description: |-
                  Labels and annotations for all objects created for the cluster, except PVCs, which have
                  `storage.metadata`. Changing them starts a rolling restart.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations to add.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits, -, _ and ., with an optional
                        prefix such as example.org/
                      rule: >-
                        self.all(key,
                        key.matches('^([A-Za-z0-9]([-A-Za-z0-9]*[A-Za-z0-9])?([.][A-Za-z0-9]([-A-Za-z0-9]*[A-Za-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: Labels to add. The operator's own labels cannot be overridden.
                    maxProperties: 32
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        a key must be a name of up to 63 letters, digits, -, _ and ., with an optional
                        prefix such as example.org/
                      rule: >-
                        self.all(key,
                        key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                type: object
              paused:
                default: false
                description: |-
                  Pause reconciliation. The operator still updates the status and the users, so that access
                  can be revoked, and keeps protecting the data: it retains volumes, adjusts the disruption
                  budget, and withdraws an untried pod template. It makes no other changes.
                type: boolean
              podTemplate:
                default: {}
                description: |-
                  Additions to the pod template: `metadata.labels`, `metadata.annotations` and `spec`. List
                  items are merged by name. Fields that the operator reserves cannot be overridden.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              repair:
                default:
                  afterAwaySeconds: 10800
                  intervalSeconds: 86400
                  overdueAfterSeconds: 259200
                  replaceAfterSeconds: 0
                description: Schedule of full anti-entropy repairs, and automatic replacement of lost nodes.
                properties:
                  afterAwaySeconds:
                    default: 10800
                    description: |-
                      Seconds of downtime after which all replicas of a node are repaired when it returns. Other
                      nodes keep hints for it for `handoff.hints_max_age`.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  intervalSeconds:
                    default: 86400
                    description: |-
                      Seconds from the end of one full repair to the start of the next. With 0, full repairs run
                      only after topology changes.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  overdueAfterSeconds:
                    default: 259200
                    description: >-
                      Seconds after the last complete repair at which the RepairOverdue condition
                      becomes true.
                    format: int64
                    maximum: 63072000.0
                    minimum: 600.0
                    type: integer
                  replaceAfterSeconds:
                    default: 0
                    description: |-
                      Seconds after the loss of a Kubernetes node at which the operator deletes the affected PVC,
                      so that its replicas are rebuilt on a new volume; 0 disables this. Applies only if the Node
                      object no longer exists and no other Kubernetes node can mount the volume.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: >-
                    repair.overdueAfterSeconds must exceed repair.intervalSeconds, so that a repair
                    has time to finish
                  rule: self.overdueAfterSeconds > self.intervalSeconds
              replication:
                default:
                  allowWeakQuorum: false
                  factors:
                  - datacenter: dc1
                    factor: 3
                  sloppyQuorum: true
                description: >-
                  Replication factors and default consistency levels. Both change while the
                  cluster serves.
                properties:
                  allowWeakQuorum:
                    default: false
                    description: |-
                      Allow a `readQuorum` and `writeQuorum` that do not overlap, so that a read may miss an
                      acknowledged write. Not needed if both are `local_quorum`, which overlap as long as a client
                      stays in one data center.
                    type: boolean
                  factors:
                    default:
                    - datacenter: dc1
                      factor: 3
                    description: Replication factor (N) of each data center.
                    items:
                      description: Replication factor of one data center.
                      properties:
                        datacenter:
                          description: Name of the data center.
                          maxLength: 40
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        factor:
                          description: Number of replicas of each key in this data center.
                          format: int32
                          maximum: 7.0
                          minimum: 1.0
                          type: integer
                      required:
                      - datacenter
                      - factor
                      type: object
                    maxItems: 8
                    minItems: 1
                    type: array
                    x-kubernetes-list-map-keys:
                    - datacenter
                    x-kubernetes-list-type: map
                  readQuorum:
                    description: |-
                      Read consistency level (R) for buckets that do not set their own: a number of replicas,
                      `one`, `quorum`, `all`, `local_one`, `local_quorum` (a majority in the coordinator's data
                      center) or `each_quorum` (a majority in every data center). Defaults to `quorum`.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                  sloppyQuorum:
                    default: true
                    description: Count fallback replicas toward the quorum while owners are down.
                    type: boolean
                  writeQuorum:
                    description: |-
                      Write consistency level (W) for buckets that do not set their own: how many replicas must
                      store a write before it is acknowledged. A number, `one`, `quorum`, `all`, `local_one`,
                      `local_quorum` or `each_quorum`. Defaults to `quorum`.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - message: readQuorum must not exceed the sum of the replication factors
                  rule: "!has(self.readQuorum) || string(self.readQuorum).matches('^[a-z_]+$') || int(self.readQuorum) <= self.factors.map(f, f.factor).sum()"
                - message: writeQuorum must not exceed the sum of the replication factors
                  rule: "!has(self.writeQuorum) || string(self.writeQuorum).matches('^[a-z_]+$') || int(self.writeQuorum) <= self.factors.map(f, f.factor).sum()"
                - message: "a read may miss an acknowledged write: readQuorum plus writeQuorum must exceed the sum of the replication factors, or both must be local_quorum or each_quorum; raise one, or set allowWeakQuorum"
                  rule: "self.allowWeakQuorum || (has(self.readQuorum) && string(self.readQuorum) in ['local_quorum', 'each_quorum'] && has(self.writeQuorum) && string(self.writeQuorum) in ['local_quorum', 'each_quorum']) || (!has(self.readQuorum) || string(self.readQuorum) == 'quorum' ? self.factors.map(f, f.factor).sum() / 2 + 1 : string(self.readQuorum) == 'one' || string(self.readQuorum) == 'local_one' ? 1 : string(self.readQuorum) == 'all' ? self.factors.map(f, f.factor).sum() : string(self.readQuorum) == 'local_quorum' ? self.factors.map(f, f.factor / 2 + 1).min() : string(self.readQuorum) == 'each_quorum' ? self.factors.map(f, f.factor / 2 + 1).sum() : int(self.readQuorum)) + (!has(self.writeQuorum) || string(self.writeQuorum) == 'quorum' ? self.factors.map(f, f.factor).sum() / 2 + 1 : string(self.writeQuorum) == 'one' || string(self.writeQuorum) == 'local_one' ? 1 : string(self.writeQuorum) == 'all' ? self.factors.map(f, f.factor).sum() : string(self.writeQuorum) == 'local_quorum' ? self.factors.map(f, f.factor / 2 + 1).min() : string(self.writeQuorum) == 'each_quorum' ? self.factors.map(f, f.factor / 2 + 1).sum() : int(self.writeQuorum)) > self.factors.map(f, f.factor).sum()"
              resources:
                default:
                  limits:
                    memory: 1Gi
                  requests:
                    cpu: 250m
                    memory: 512Mi
                description: CPU and memory of the node container.
                properties:
                  limits:
                    additionalProperties:
                      description: A number, or a quantity such as 500m or 2Gi.
                      maxItems: 0
                      maxLength: 32
                      maxProperties: 0
                      minItems: 1
                      minProperties: 1
                      minimum: 0.0
                      not:
                        enum:
                        - true
                        - false
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                      x-kubernetes-preserve-unknown-fields: true
                    default:
                      memory: 1Gi
                    description: |-
                      Resource limits of the node container. The memory limit must allow for the caches set in
                      `spec.config`. The default is raised to fit a larger memory request.
                    maxProperties: 8
                    type: object
                  requests:
                    additionalProperties:
                      description: A number, or a quantity such as 500m or 2Gi.
                      maxItems: 0
                      maxLength: 32
                      maxProperties: 0
                      minItems: 1
                      minProperties: 1
                      minimum: 0.0
                      not:
                        enum:
                        - true
                        - false
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                      x-kubernetes-preserve-unknown-fields: true
                    default:
                      cpu: 250m
                      memory: 512Mi
                    description: |-
                      Resources that the scheduler reserves for the node container. The default is lowered to fit
                      smaller `limits`.
                    maxProperties: 8
                    type: object
                type: object
              restartRevision:
                default: 0
                description: >-
                  Changing this number starts a rolling restart; `kubectl kvasir restart`
                  increments it.
                format: int32
                minimum: 0.0
                type: integer
              restoreFrom:
                description: |-
                  Backup to restore into a new cluster. The restore runs once; until it succeeds, clients get
                  a retryable error. Removing the field abandons the restore.
                properties:
                  backup:
                    description: >-
                      Name of the backup to restore. Defaults to the latest backup that covers all
                      buckets.
                    maxLength: 255
                    minLength: 1
                    pattern: ^[a-zA-Z0-9]
                    type: string
                  place:
                    description: Backup destination to restore from. Set exactly one of `s3` and `volume`.
                    properties:
                      s3:
                        description: S3-compatible bucket that holds the backups.
                        properties:
                          bucket:
                            description: Name of the S3 bucket.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][-.a-z0-9]*[a-z0-9]$
                            type: string
                          caSecret:
                            description: |-
                              Secret in the same namespace whose `ca.crt` holds the CAs trusted for the S3 server.
                              Defaults to the public CAs.
                            maxLength: 253
                            minLength: 1
                            type: string
                          credentialsSecret:
                            description: |-
                              Secret in the same namespace with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and
                              optionally `AWS_SESSION_TOKEN`. If unset, the web identity of the ServiceAccount is used.
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: >-
                              URL of the S3 server, such as `https://minio.storage.svc:9000`. Defaults to
                              Amazon S3.
                            maxLength: 512
                            minLength: 1
                            pattern: ^https?://[^/]
                            type: string
                          prefix:
                            description: Prefix of all object names, such as `prod/shop`. Defaults to none.
                            maxLength: 512
                            minLength: 1
                            type: string
                          region:
                            description: Region of the S3 bucket.
                            maxLength: 63
                            minLength: 1
                            type: string
                        required:
                        - bucket
                        type: object
                      volume:
                        description: Directory on a persistent volume that holds the backups.
                        properties:
                          claim:
                            description: Name of a PersistentVolumeClaim in the same namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          path:
                            description: Backup directory, relative to the root of the volume. Defaults to the root.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: "path must stay within the volume: remove the .. components"
                              rule: "!self.split('/').exists(part, part == '..')"
                        required:
                        - claim
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: place must set exactly one of s3 and volume
                      rule: has(self.s3) != has(self.volume)
                  serviceAccountName:
                    description: |-
                      ServiceAccount of the restore Job, for S3 authentication by web identity. Defaults to that
                      of the nodes.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - place
                type: object
              ring:
                default: {}
                description: Partitioning of the hash ring. Immutable.
                properties:
                  initialPartitions:
                    description: |-
                      Initial number of partitions, a power of two. The default gives each node about 64 partition
                      replicas. Immutable.
                    format: int32
                    maximum: 65536.0
                    minimum: 16.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "initialPartitions cannot change: the ring is partitioned when the cluster is created"
                  rule: >-
                    has(self.initialPartitions) == has(oldSelf.initialPartitions) &&
                    (!has(self.initialPartitions) || self.initialPartitions == oldSelf.initialPartitions)
                - message: initialPartitions must be a power of two from 16 to 65536
                  rule: "!has(self.initialPartitions) || self.initialPartitions in [16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384, 32768, 65536]"
              serviceAccountName:
                description: |-
                  ServiceAccount of the pods, in the same namespace. By default the operator creates one
                  without permissions.
                maxLength: 253
                minLength: 1
                type: string
              stoppedPod:
                description: |-
                  Name of a pod whose node is to stop while its volume stays mounted, so that `kvasir recover`
                  can be run in it. Remove the field to start the node again.
                maxLength: 63
                minLength: 1
                type: string
              storage:
                description: Persistent volume of each node.
                properties:
                  metadata:
                    default:
                      annotations: {}
                      labels: {}
                    description: Labels and annotations of the PVCs. Changing them restarts no node.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        default: {}
                        description: Annotations to add.
                        maxProperties: 32
                        type: object
                        x-kubernetes-validations:
                        - message: >-
                            a key must be a name of up to 63 letters, digits, -, _ and ., with an optional
                            prefix such as example.org/
                          rule: >-
                            self.all(key,
                            key.matches('^([A-Za-z0-9]([-A-Za-z0-9]*[A-Za-z0-9])?([.][A-Za-z0-9]([-A-Za-z0-9]*[A-Za-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                      labels:
                        additionalProperties:
                          maxLength: 63
                          pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                          type: string
                        default: {}
                        description: Labels to add. The operator's own labels cannot be overridden.
                        maxProperties: 32
                        type: object
                        x-kubernetes-validations:
                        - message: >-
                            a key must be a name of up to 63 letters, digits, -, _ and ., with an optional
                            prefix such as example.org/
                          rule: >-
                            self.all(key,
                            key.matches('^([a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                    type: object
                  retention:
                    default:
                      whenDeleted: Retain
                      whenScaled: Retain
                    description: Retention policy for PVCs that are no longer in use.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: |-
                          Whether to retain or delete the PVCs, the certificates and the admin token when the
                          KVCluster is deleted. A new KVCluster of the same name reuses what was retained. Only PVCs
                          that are known to belong to this cluster are deleted.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: |-
                          Whether to retain or delete a node's PVC after a scale-down. It is deleted only once the
                          node has been removed from the cluster document.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                  size:
                    description: |-
                      Size of each node's volume. New volumes get this size, and existing ones are expanded if the
                      StorageClass allows it.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: storage.size must be at least 64Mi
                      rule: quantity(string(self)).compareTo(quantity('64Mi')) >= 0
                  storageClassName:
                    description: >-
                      StorageClass of the volumes. If unset, the default StorageClass is used.
                      Immutable.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: "storageClassName cannot change: volumes cannot move between classes; replace the racks with new ones that have their own storage.storageClassName"
                  rule: >-
                    has(self.storageClassName) == has(oldSelf.storageClassName) &&
                    (!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)
              terminationGracePeriodSeconds:
                default: 60
                description: |-
                  Seconds allowed for a node to shut down: it stops accepting requests, finishes those in
                  flight and closes its store.
                format: int64
                maximum: 3600.0
                minimum: 5.0
                type: integer
              tls:
                description: |-
                  TLS for client connections and mutual TLS between nodes. If unset, a cluster that was
                  created locked requires both, and any other uses plaintext.
                properties:
                  caOverlapSeconds:
                    description: |-
                      Seconds for which a new CA is published to clients before the nodes use it. Defaults to a
                      day. Set 0 to replace a compromised CA at once.
                    format: int64
                    maximum: 1209600.0
                    minimum: 0.0
                    type: integer
                  clients:
                    description: Which connections a port accepts.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  extraNames:
                    description: |-
                      DNS names and IP addresses to add to the node certificate, besides the names that Kubernetes
                      assigns.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                  issuerRef:
                    description: |-
                      The cert-manager issuer of the node certificates. If unset, the operator creates a CA for
                      this cluster.
                    properties:
                      group:
                        default: cert-manager.io
                        description: API group of the issuer.
                        maxLength: 253
                        minLength: 1
                        type: string
                      kind:
                        default: Issuer
                        description: "Kind of the issuer: Issuer, ClusterIssuer, or the kind of an external issuer."
                        maxLength: 63
                        minLength: 1
                        type: string
                      name:
                        description: Name of the issuer. An Issuer must be in the same namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  peers:
                    description: Which connections a port accepts.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  secretName:
                    description: |-
                      Your own Secret in the same namespace, with `tls.crt`, `tls.key` and `ca.crt` as written by
                      `kvasir cert node`. All nodes share it and load changes within two minutes. Its optional key
                      `levels` sets the TLS level of each port; by default ports accept both plaintext and TLS.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "secretName cannot be combined with peers, clients, extraNames or issuerRef: the Secret defines the names and TLS levels itself"
                  rule: "!has(self.secretName) || !(has(self.issuerRef) || has(self.peers) || has(self.clients) || has(self.extraNames))"
              topology:
                default:
                  allowMultipleNodesPerWorker: false
                  racks: []
                description: Racks, and the placement of pods on Kubernetes nodes.
                properties:
                  allowMultipleNodesPerWorker:
                    default: false
                    description: |-
                      Allow several Kvasir nodes on one Kubernetes node; intended for testing. Replicas of a key
                      still never share a Kubernetes node, so each replica needs one. Eviction removes only one of
                      the pods that share a Kubernetes node; to drain all, run `kubectl drain NODE
                      --disable-eviction --pod-selector=kvasir.dev/cluster=NAME`.
                    type: boolean
                  racks:
                    default: []
                    description: |-
                      Racks over which the nodes are spread evenly. If empty, there is a single rack named
                      `default`. When racks are added or removed, nodes and their data migrate one at a time.
                    items:
                      description: A rack, which runs as one StatefulSet.
                      properties:
                        datacenter:
                          default: dc1
                          description: Data center of the rack. Immutable.
                          maxLength: 40
                          minLength: 1
                          type: string
                        name:
                          description: Name of the rack, used in pod names. Renaming a rack replaces it with a new one.
                          maxLength: 11
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        nodeSelector:
                          additionalProperties:
                            type: string
                          default: {}
                          description: Restricts the rack to Kubernetes nodes with these labels.
                          maxProperties: 16
                          type: object
                        resources:
                          description: CPU and memory of the rack's nodes. Defaults to `spec.resources`.
                          properties:
                            limits:
                              additionalProperties:
                                description: A number, or a quantity such as 500m or 2Gi.
                                maxItems: 0
                                maxLength: 32
                                maxProperties: 0
                                minItems: 1
                                minProperties: 1
                                minimum: 0.0
                                not:
                                  enum:
                                  - true
                                  - false
                                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                                x-kubernetes-preserve-unknown-fields: true
                              default:
                                memory: 1Gi
                              description: |-
                                Resource limits of the node container. The memory limit must allow for the caches set in
                                `spec.config`. The default is raised to fit a larger memory request.
                              maxProperties: 8
                              type: object
                            requests:
                              additionalProperties:
                                description: A number, or a quantity such as 500m or 2Gi.
                                maxItems: 0
                                maxLength: 32
                                maxProperties: 0
                                minItems: 1
                                minProperties: 1
                                minimum: 0.0
                                not:
                                  enum:
                                  - true
                                  - false
                                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                                x-kubernetes-preserve-unknown-fields: true
                              default:
                                cpu: 250m
                                memory: 512Mi
                              description: |-
                                Resources that the scheduler reserves for the node container. The default is lowered to fit
                                smaller `limits`.
                              maxProperties: 8
                              type: object
                          type: object
                        storage:
                          description: Overrides `spec.storage` for the rack's nodes.
                          properties:
                            size:
                              description: |-
                                Size of each volume in the rack, at least 64Mi. Increasing it expands the volumes; larger
                                volumes are left unchanged.
                              maxLength: 32
                              pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                              x-kubernetes-int-or-string: true
                            storageClassName:
                              description: StorageClass of the rack's volumes. Immutable.
                              maxLength: 253
                              minLength: 1
                              type: string
                          type: object
                        weight:
                          default: 100
                          description: |-
                            Relative share of data for each node of the rack: a node with weight 200 holds twice as much
                            as one with 100 in the same data center. Changing it restarts the rack, and moves data.
                          format: int32
                          maximum: 10000.0
                          minimum: 1.0
                          type: integer
                        witness:
                          default: false
                          description: |-
                            Make this rack a witness: one node, counted in `spec.nodes`, that votes on changes to the
                            cluster but holds no data and takes no clients. Its data center must have no replicas.
                          type: boolean
                        zone:
                          default: ""
                          description: |-
                            Restricts the rack to Kubernetes nodes with this `topology.kubernetes.io/zone`. If empty,
                            any zone. Immutable.
                          maxLength: 63
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
                x-kubernetes-validations:
                - message: "a rack's data center, zone and witness cannot change: replace it with a rack of a different name"
                  rule: >-
                    oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || (r.datacenter ==
                    o.datacenter && r.zone == o.zone && r.witness == o.witness))) && ((size(self.racks)
                    == 0) == (size(oldSelf.racks) == 0) || (self.racks.all(r, r.name != 'default' ||
                    r.zone == '') && oldSelf.racks.all(o, o.name != 'default' || o.zone == '')))
                - message: "a rack's storageClassName cannot change, because volumes cannot move between classes: replace it with a rack of a different name"
                  rule: "oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || (has(r.storage) && has(r.storage.storageClassName) ? r.storage.storageClassName : '') == (has(o.storage) && has(o.storage.storageClassName) ? o.storage.storageClassName : '')))"
              unauthenticated:
                default: false
                description: |-
                  Open the cluster to every client. Without this, a new cluster is locked, and a locked one
                  stays so.
                type: boolean
              updateStrategy:
                default:
                  minReadySeconds: 10
                  type: RollingUpdate
                description: |-
                  How pods are replaced when their template changes, and after `kubectl rollout restart` of a
                  StatefulSet.
                properties:
                  minReadySeconds:
                    default: 10
                    description: Seconds that a restarted node must be ready before the next one is restarted.
                    format: int32
                    maximum: 3600.0
                    minimum: 0.0
                    type: integer
                  type:
                    default: RollingUpdate
                    description: |-
                      With RollingUpdate, the operator replaces outdated pods one at a time while the ring is
                      healthy. With OnDelete, a pod is updated only when you delete it.
                    enum:
                    - RollingUpdate
                    - OnDelete
                    type: string
                type: object
            required:
            - clusterName
            - image
            - storage
            type: object
            x-kubernetes-validations:
            - message: "nodes must be at least the sum of the replication factors: raise nodes, or lower a factor"
              rule: self.nodes >= self.replication.factors.map(f, f.factor).sum()
            - message: >-
                every data center in replication.factors needs a rack in topology.racks;
                without racks, only one data center is allowed
              rule: "size(self.topology.racks) == 0 ? size(self.replication.factors) == 1 : self.replication.factors.all(f, self.topology.racks.exists(r, r.datacenter == f.datacenter))"
            - message: "every rack's data center must be listed in replication.factors, except that of a rack with witness: true, which must not be"
              rule: >-
                self.topology.racks.all(r, r.witness != self.replication.factors.exists(f,
                f.datacenter == r.datacenter))
            - message: "the Redis port requires access control, or anyone who reaches it could read and write all data: remove unauthenticated, or set clientService.redis to false"
              rule: "!self.unauthenticated || !has(self.clientService.redis) || !self.clientService.redis"
            - message: "removing access would let anyone read and write all data: keep it, or confirm with unauthenticated: true"
              rule: "!has(oldSelf.access) || has(self.access) || self.unauthenticated"
            - message: "access cannot be combined with unauthenticated: true: remove one of them"
              rule: "!has(self.access) || !self.unauthenticated"
            - message: "tls cannot be removed, because nodes with and without certificates would reject each other: set tls.peers and tls.clients to Off instead"
              rule: "!has(oldSelf.tls) || has(oldSelf.tls.secretName) || has(self.tls)"
            - message: "nodes with certificates from different CAs would reject each other: set tls.peers to Prefer first, wait until status.tls shows it, then set tls.secretName"
              rule: "!has(oldSelf.tls) || has(oldSelf.tls.secretName) || !has(self.tls) || !has(self.tls.secretName) || (has(oldSelf.tls.peers) && oldSelf.tls.peers != 'Require')"
          status:
            default:
              observedGeneration: -1
            description: State of the cluster as last observed by the operator.
            properties:
              access:
                description: State of access control.
                properties:
                  loaded:
                    default: ""
                    description: Fingerprint of the current access file, once every serving node has loaded it.
                    maxLength: 16
                    type: string
                  mode:
                    description: |-
                      Open if any node has no access control, Anonymous if the access file lets clients without
                      credentials reach some data, otherwise Locked.
                    enum:
                    - Open
                    - Anonymous
                    - Locked
                    type: string
                  oldestLoaded:
                    description: >-
                      Fingerprint of the oldest access file among the serving nodes. Empty if that is
                      unknown.
                    maxLength: 16
                    type: string
                  waitsFor:
                    default: ""
                    description: What a change of users is waiting for. Empty if no change is pending.
                    maxLength: 1024
                    type: string
                required:
                - mode
                type: object
              clusterID:
                description: Unique ID of the cluster, assigned when it is formed.
                maxLength: 36
                type: string
              conditions:
                default: []
                description: |-
                  The conditions `Ready` or `Hibernated`, `Available`, `Progressing`, `Degraded`,
                  `Initialized`, `Valid`, `Paused`, `RebalancePending`, `RepairOverdue`, `RevocationPending`,
                  `Stalled`, `DisruptionAllowed`, `Open` and `SingleCopy`.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              featureLevel:
                description: |-
                  Feature level of the cluster. At level N, only images of 0.N or newer can run. Absent until
                  a node reports it.
                format: int32
                type: integer
              firstUser:
                description: |-
                  The KVUser that the operator has created because the spec has no `access`. It is not created
                  again.
                maxLength: 63
                type: string
              loss:
                description: >-
                  The outage for which the annotation `kvasir.dev/accept-loss` or
                  `kvasir.dev/recover` counts.
                properties:
                  down:
                    default: []
                    description: |-
                      IDs of the members whose replicas are missing and that were down. The outage ends when one
                      of them returns.
                    items:
                      maxLength: 36
                      type: string
                    maxItems: 1024
                    type: array
                  generation:
                    description: >-
                      The `metadata.generation` for which the command was printed. Another one voids
                      it.
                    format: int64
                    type: integer
                  since:
                    description: >-
                      When the operator first saw it, in Unix seconds. An acceptance must repeat this
                      number.
                    format: int64
                    type: integer
                required:
                - since
                type: object
              nodeStatuses:
                default: []
                description: Status of each node, ordered by node ID.
                items:
                  description: Status of one node.
                  properties:
                    accessFile:
                      description: Fingerprint of the access file that the node last reported.
                      maxLength: 16
                      type: string
                    awaySince:
                      description: |-
                        Time since which the node has been considered down. After a long outage, it stays set until
                        the node is repaired.
                      format: date-time
                      type: string
                    machine:
                      description: >-
                        Machine recorded for the node in the cluster document. Empty if the node is not
                        a member.
                      maxLength: 253
                      type: string
                    nodeID:
                      description: ID of the node, stored on its volume.
                      maxLength: 36
                      type: string
                    partitions:
                      description: Number of partition replicas that the node owns.
                      format: int32
                      type: integer
                    pod:
                      description: Name of the node's pod. Empty if no pod is known for this node ID.
                      maxLength: 63
                      type: string
                    podUID:
                      description: UID of the node's pod.
                      maxLength: 64
                      type: string
                    rack:
                      description: Rack of the node.
                      maxLength: 63
                      type: string
                    state:
                      description: |-
                        Up, Suspect or Down for a member, as seen by its peers. Outside for a running node that is
                        not a member.
                      enum:
                      - Up
                      - Suspect
                      - Down
                      - Outside
                      type: string
                    version:
                      description: Kvasir version of the node.
                      maxLength: 64
                      type: string
                    volumeUID:
                      description: UID of the node's PVC.
                      maxLength: 64
                      type: string
                    worker:
                      description: Kubernetes node on which the pod runs.
                      maxLength: 253
                      type: string
                    workerGoneSince:
                      description: |-
                        Time since which the pod's Kubernetes node has not existed and no other has been able to
                        mount its volume.
                      format: date-time
                      type: string
                  required:
                  - machine
                  - nodeID
                  - partitions
                  - pod
                  - podUID
                  - rack
                  - state
                  - version
                  - volumeUID
                  - worker
                  type: object
                maxItems: 1024
                type: array
                x-kubernetes-list-map-keys:
                - nodeID
                x-kubernetes-list-type: map
              nodes:
                default: 0
                description: Number of existing pods.
                format: int32
                type: integer
              observedGeneration:
                description: The `metadata.generation` that this status reflects.
                format: int64
                type: integer
              operation:
                description: |-
                  The operation in progress. The operator records it here before acting, and runs one at a
                  time.
                properties:
                  baseEpoch:
                    default: 0
                    description: >-
                      Epoch of the cluster document when the operation started; 0 before the cluster
                      is formed.
                    format: int64
                    type: integer
                  doneEpoch:
                    description: Epoch at which the cluster document recorded the operation as done.
                    format: int64
                    type: integer
                  id:
                    description: ID of the operation. An operation submitted to the nodes has the same ID there.
                    maxLength: 64
                    minLength: 1
                    type: string
                  layout:
                    default: ""
                    description: For Repair, the hash of the members and their shares when the repair started.
                    maxLength: 16
                    type: string
                  machine:
                    default: ""
                    description: For Relocate, the machine on which the node now runs.
                    maxLength: 253
                    type: string
                  movedBytes:
                    description: Bytes of keys and values transferred to new owners.
                    format: int64
                    minimum: 0.0
                    type: integer
                  movesDone:
                    description: Number of partition replicas that have reached their new owner.
                    format: int32
                    minimum: 0.0
                    type: integer
                  movesTotal:
                    description: Number of partition replicas to move, once the nodes have planned the operation.
                    format: int32
                    minimum: 0.0
                    type: integer
                  nodeID:
                    default: ""
                    description: ID of the target node. Empty for Form.
                    maxLength: 36
                    type: string
                  pod:
                    default: ""
                    description: Pod of the target node.
                    maxLength: 63
                    type: string
                  podUID:
                    default: ""
                    description: UID of the target pod when the operation started.
                    maxLength: 64
                    type: string
                  progressPercent:
                    description: For Repair, the percentage completed.
                    format: int32
                    maximum: 100.0
                    minimum: 0.0
                    type: integer
                  refusal:
                    default: ""
                    description: |-
                      Why the nodes refused the operation with a non-retryable error; otherwise empty. Other
                      reconciliation continues.
                    maxLength: 1024
                    type: string
                  replaces:
                    default: ""
                    description: >-
                      For Replace, the ID of the lost member whose replicas are rebuilt on the target
                      node.
                    maxLength: 36
                    type: string
                  startedAt:
                    description: Start time of the operation.
                    format: date-time
                    type: string
                  step:
                    description: Current step of the operation.
                    enum:
                    - Requested
                    - Posted
                    - Cancelling
                    - Verified
                    - Shrinking
                    - Volume
                    type: string
                  type:
                    description: Type of the operation.
                    enum:
                    - Form
                    - Join
                    - Leave
                    - Replace
                    - Rebalance
                    - Relocate
                    - Restart
                    - Repair
                    type: string
                  volume:
                    default: ""
                    description: PVC of the target node.
                    maxLength: 253
                    type: string
                  volumeUID:
                    default: ""
                    description: UID of the target PVC when the operation started.
                    maxLength: 64
                    type: string
                  withoutData:
                    default: false
                    description: |-
                      True if the operation moves no data. For Join, more nodes follow and the last join moves the
                      data for all of them. For Leave, the node owns no data.
                    type: boolean
                required:
                - id
                - startedAt
                - step
                - type
                type: object
              operatorNamespace:
                description: Namespace of the operator that manages the cluster.
                maxLength: 63
                type: string
              phase:
                default: ""
                description: >-
                  One-word summary of the cluster's state, for display. Programs should read
                  `conditions`.
                maxLength: 32
                type: string
              protection:
                description: >-
                  How the data is protected. Each PVC has a copy of this, so that it outlasts the
                  resource.
                properties:
                  access:
                    default: false
                    description: Whether clients need credentials.
                    type: boolean
                  lockedByDefault:
                    default: false
                    description: |-
                      Whether the cluster was created locked, so that TLS, tokens and the Redis port are its
                      defaults.
                    type: boolean
                  ownCertificates:
                    default: false
                    description: >-
                      Whether it was created with `tls.secretName`. Its ports then require TLS by
                      default.
                    type: boolean
                  tls:
                    default: false
                    description: Whether the nodes have certificates from the operator.
                    type: boolean
                type: object
              readyNodes:
                default: 0
                description: Number of pods that are ready and members of the ring.
                format: int32
                type: integer
              removal:
                description: >-
                  The removal of copies or sites for which the annotation
                  `kvasir.dev/remove-copies` counts.
                properties:
                  items:
                    default: []
                    description: What is removed, such as `dc1=3to1` or `dc3=witness`.
                    items:
                      maxLength: 128
                      type: string
                    maxItems: 128
                    type: array
                  since:
                    description: >-
                      When the operator first saw it, in Unix seconds. A confirmation must repeat
                      this number.
                    format: int64
                    type: integer
                required:
                - since
                type: object
              repair:
                description: Record of the last full repair.
                properties:
                  attemptedAt:
                    description: Time at which a later repair was abandoned. The operator retries it.
                    format: date-time
                    type: string
                  completedAt:
                    description: Completion time of the last repair that compared every pair of replicas.
                    format: date-time
                    type: string
                  layout:
                    default: ""
                    description: |-
                      Hash of the members and their shares at the last full repair. A different hash triggers a
                      new repair.
                    maxLength: 16
                    type: string
                type: object
              restore:
                description: State of the restore requested by `spec.restoreFrom`.
                properties:
                  backup:
                    description: Name of the backup selected for the restore.
                    maxLength: 255
                    type: string
                  completedAt:
                    description: Time at which the restore succeeded or failed.
                    format: date-time
                    type: string
                  keys:
                    description: Number of keys restored.
                    format: int64
                    type: integer
                  message:
                    default: ""
                    description: Why the restore is pending or failed, or warnings from a successful restore.
                    maxLength: 1024
                    type: string
                  phase:
                    default: Pending
                    description: Phase of the restore.
                    enum:
                    - Pending
                    - Running
                    - Succeeded
                    - Failed
                    type: string
                  startedAt:
                    description: Start time of the restore.
                    format: date-time
                    type: string
                  valueBytes:
                    description: Total size of the restored values, in bytes.
                    format: int64
                    type: integer
                type: object
              ring:
                description: Summary of the latest cluster document reported by the nodes.
                properties:
                  adopted:
                    description: |-
                      Whether these factors have matched the spec. Until then, a difference means that the volumes
                      belong to another cluster. Afterwards, it is a change to carry out.
                    type: boolean
                  balanced:
                    default: ""
                    description: |-
                      Hash of the members, their machines and their shares after the last completed data movement.
                      A rebalance is considered only when the current hash differs.
                    maxLength: 16
                    type: string
                  clusterName:
                    description: Name of the cluster that the volumes belong to.
                    maxLength: 63
                    type: string
                  epoch:
                    description: Epoch (version number) of the cluster document.
                    format: int64
                    type: integer
                  factors:
                    description: Replication factors of that cluster, such as `dc1=3,dc2=3`.
                    maxLength: 1024
                    type: string
                  hash:
                    description: Hash of the cluster document.
                    maxLength: 64
                    type: string
                  members:
                    description: Number of members in the cluster document.
                    format: int32
                    type: integer
                  multiSite:
                    description: >-
                      Whether the cluster has had several data centers. The last one then keeps its
                      own Service.
                    type: boolean
                  partitions:
                    description: Number of partitions in the ring.
                    format: int32
                    type: integer
                  witnesses:
                    description: The data centers whose members are witnesses.
                    items:
                      maxLength: 63
                      type: string
                    maxItems: 64
                    type: array
                required:
                - epoch
                - hash
                - members
                - partitions
                type: object
              rollout:
                description: The pod templates that worked last, while newer ones are being rolled out.
                properties:
                  trial:
                    description: The pod that was given the new template last.
                    properties:
                      hasFailed:
                        default: false
                        description: >-
                          Whether the new template has made it fail. It is then tried again only on a
                          healthy ring.
                        type: boolean
                      inputs:
                        description: Hash of the spec fields that the new template was rendered from.
                        maxLength: 16
                        type: string
                      pod:
                        description: Name of the pod.
                        maxLength: 63
                        type: string
                      podUID:
                        default: ""
                        description: >-
                          UID of the pod that is replaced. Empty if the earlier template could not create
                          one.
                        maxLength: 64
                        type: string
                      refusal:
                        description: >-
                          Set if Kubernetes does not create the pod from the new template, as under a
                          quota.
                        properties:
                          message:
                            description: The reason that Kubernetes gave.
                            maxLength: 1024
                            type: string
                          since:
                            description: Time at which the refusal was first seen.
                            format: date-time
                            type: string
                        required:
                        - message
                        - since
                        type: object
                      wasFailing:
                        default: false
                        description: >-
                          Whether the pod failed on its Kubernetes node before, so that going back would
                          not help it.
                        type: boolean
                      wasReady:
                        default: false
                        description: Whether the pod was ready before, so that a failure is the new template's fault.
                        type: boolean
                    required:
                    - inputs
                    - pod
                    type: object
                  working:
                    default: []
                    description: |-
                      The last pod template that worked, for each rack whose pods or StatefulSet are being
                      replaced.
                    items:
                      description: A pod template to fall back to.
                      properties:
                        featureLevel:
                          description: Feature level at which it worked. Its image may not run at a higher one.
                          format: int32
                          type: integer
                        inputs:
                          description: Hash of the spec fields that the template was rendered from.
                          maxLength: 16
                          type: string
                        rack:
                          description: Name of the rack.
                          maxLength: 63
                          type: string
                        template:
                          description: The template, as JSON.
                          maxLength: 1048576
                          type: string
                      required:
                      - inputs
                      - rack
                      - template
                      type: object
                    maxItems: 128
                    type: array
                type: object
              selector:
                default: ""
                description: Label selector of the pods, for the scale subresource.
                maxLength: 256
                type: string
              tls:
                description: State of the node certificates, if the operator manages them.
                properties:
                  authorityExpiresAt:
                    description: Expiry time of the CA certificate.
                    format: date-time
                    type: string
                  clients:
                    description: Current TLS level for clients.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  expiresAt:
                    description: Expiry time of the node certificate. It is renewed a month earlier.
                    format: date-time
                    type: string
                  newAuthoritySince:
                    description: Time since which a new CA has been published but not used.
                    format: date-time
                    type: string
                  peers:
                    description: Current TLS level between nodes.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  waitsFor:
                    default: ""
                    description: >-
                      What the next step of a TLS change is waiting for. Empty if no change is
                      pending.
                    maxLength: 1024
                    type: string
                required:
                - authorityExpiresAt
                - clients
                - expiresAt
                - peers
                type: object
              updatedNodes:
                default: 0
                description: Number of pods that match the current spec.
                format: int32
                type: integer
              version:
                default: ""
                description: Kvasir version of the responding nodes; the lowest if they differ.
                maxLength: 64
                type: string
              volumeSize:
                description: |-
                  Requested size of the smallest PVC. If volumes cannot expand, `spec.storage.size` can be
                  reverted down to this size.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                x-kubernetes-int-or-string: true
            type: object
        required:
        - spec
        title: KVCluster
        type: object
        x-kubernetes-validations:
        - message: "metadata.name must be at most 40 characters long: pod names and labels are derived from it"
          rule: size(self.metadata.name) <= 40
        - message: "metadata.name must start with a letter and contain only a-z, 0-9 and -: Services are named after it"
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: "storage.size must not be less than status.volumeSize: volumes cannot shrink; to move to smaller ones, replace the racks with new ones that have their own storage.size"
          rule: >-
            quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 || (has(self.status) && has(self.status.volumeSize) && quantity(string(self.spec.storage.size)).compareTo(quantity(string(self.status.volumeSize))) >= 0)
        - message: "restoreFrom cannot be added after the cluster is formed: restore into a new KVCluster"
          rule: "!has(self.spec.restoreFrom) || has(oldSelf.spec.restoreFrom) || !has(oldSelf.status) || !has(oldSelf.status.clusterID)"
        - message: "restoreFrom cannot change after a successful restore: keep or remove it; to restore another backup, create a new KVCluster"
          rule: "!has(self.spec.restoreFrom) || !has(oldSelf.spec.restoreFrom) || !has(oldSelf.status) || !has(oldSelf.status.restore) || oldSelf.status.restore.phase != 'Succeeded' || self.spec.restoreFrom == oldSelf.spec.restoreFrom"
        - message: "nodes with certificates from different CAs would reject each other: set tls.peers to Prefer first, wait until status.tls shows it, then set tls.secretName"
          rule: >-
            has(oldSelf.spec.tls) || !has(oldSelf.status) || !has(oldSelf.status.tls) ||
            !has(self.spec.tls) || !has(self.spec.tls.secretName)
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.nodes
        statusReplicasPath: .status.nodes
      status: {}
