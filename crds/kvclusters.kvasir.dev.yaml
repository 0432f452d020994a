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
    - description: Nodes wanted
      jsonPath: .spec.nodes
      name: Nodes
      type: integer
    - description: Nodes that serve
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
        description: "A Kvasir cluster: a Dynamo-style key-value store, formed, watched and changed by the Kvasir operator."
        properties:
          spec:
            description: |-
              A Kvasir cluster.

              Nodes are pods of one StatefulSet per rack; data copies per data center are `replication`.
            properties:
              access:
                description: Users and their rights; when absent, every client may read and write.
                properties:
                  secretName:
                    description: |-
                      Secret in the same namespace with the access file under the key `access.yaml`. The nodes see within two minutes
                      that it changed.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - secretName
                type: object
              clientService:
                default:
                  annotations: {}
                  loadBalancerSourceRanges: []
                  redis: false
                  type: ClusterIP
                description: The Service that clients use.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations, by which platforms take settings of their load balancers.
                    maxProperties: 32
                    type: object
                  loadBalancerClass:
                    description: "LoadBalancer: which implementation makes it; when absent, the platform's own."
                    maxLength: 253
                    minLength: 1
                    type: string
                  loadBalancerSourceRanges:
                    default: []
                    description: "LoadBalancer: only clients from these networks, such as 10.0.0.0/8; when empty, all."
                    items:
                      maxLength: 64
                      type: string
                    maxItems: 32
                    type: array
                  redis:
                    default: false
                    description: >-
                      Serve Redis clients too, on port 6379. They show a token of `access` as their
                      password.
                    type: boolean
                  type:
                    default: ClusterIP
                    description: |-
                      From where it is reached: ClusterIP from within the Kubernetes cluster, NodePort also through a port of every
                      worker, LoadBalancer also through one that the platform makes.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
              clusterName:
                description: Name of the cluster, for people and against mix-ups. It cannot change.
                maxLength: 63
                minLength: 1
                pattern: ^[a-zA-Z0-9]([-_.a-zA-Z0-9]*[a-zA-Z0-9])?$
                type: string
                x-kubernetes-validations:
                - message: "clusterName cannot change: the nodes carry it in the cluster document; create another KVCluster"
                  rule: self == oldSelf
              config:
                default: {}
                description: |-
                  Settings of the nodes, as `kvasir config example` prints them (sections of settings). A
                  wrong one costs one pod: it does not start, and the rollout stops there.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              fixedUser:
                default: true
                description: |-
                  Run the nodes as user and group 65532. Switch it off where the platform chooses users itself and refuses
                  others, as OpenShift does.
                type: boolean
              hibernated:
                default: false
                description: >-
                  Stop all nodes and keep their volumes. Once it is false again they come back
                  with what they had.
                type: boolean
              image:
                description: >-
                  Image of the node. A tag or a digest; changing it restarts the nodes one at a
                  time.
                maxLength: 512
                minLength: 1
                pattern: ^[^\s]+$
                type: string
              imagePullPolicy:
                default: IfNotPresent
                description: When the image is pulled.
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
                      description: Its name.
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
              monitoring:
                default:
                  interval: 30s
                  labels: {}
                  metricRelabelings: []
                  podMonitor: false
                  relabelings: []
                description: Objects for Prometheus.
                properties:
                  interval:
                    default: 30s
                    description: How often it scrapes.
                    maxLength: 16
                    pattern: ^[0-9]+(ms|s|m|h)$
                    type: string
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Labels of the PodMonitor, by which a Prometheus chooses it.
                    maxProperties: 16
                    type: object
                  metricRelabelings:
                    default: []
                    description: "Changes to what was scraped, such as metrics that are dropped: `metricRelabelings` of a PodMonitor."
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                  podMonitor:
                    default: false
                    description: Make a PodMonitor; needs the CRDs of the Prometheus operator.
                    type: boolean
                  relabelings:
                    default: []
                    description: "Changes to the labels of targets before they are scraped: `relabelings` of a PodMonitor."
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
                  metrics: []
                description: >-
                  Which traffic reaches the nodes, where the network of the Kubernetes cluster
                  enforces it.
                properties:
                  clients:
                    default: []
                    description: Who may reach the client port; when empty, everyone.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          description: Addresses of a network; without the other two.
                          properties:
                            cidr:
                              description: Such as 10.0.0.0/8.
                              maxLength: 64
                              type: string
                            except:
                              description: Networks within it that are left out.
                              items:
                                maxLength: 64
                                type: string
                              maxItems: 32
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Pods of the namespaces with these labels.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        podSelector:
                          description: Pods with these labels, of this namespace or of those of namespaceSelector.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      type: object
                    maxItems: 32
                    type: array
                  enabled:
                    default: true
                    description: |-
                      Make a NetworkPolicy: peers among themselves, clients to the client port, the operator and
                      metrics to the admin port.
                    type: boolean
                  metrics:
                    default: []
                    description: |-
                      Who may scrape the metrics, which are on the admin port; when empty, every namespace if there is a PodMonitor
                      and nobody otherwise.
                    items:
                      minProperties: 1
                      properties:
                        ipBlock:
                          description: Addresses of a network; without the other two.
                          properties:
                            cidr:
                              description: Such as 10.0.0.0/8.
                              maxLength: 64
                              type: string
                            except:
                              description: Networks within it that are left out.
                              items:
                                maxLength: 64
                                type: string
                              maxItems: 32
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Pods of the namespaces with these labels.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        podSelector:
                          description: Pods with these labels, of this namespace or of those of namespaceSelector.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      type: object
                    maxItems: 32
                    type: array
                type: object
              nodes:
                description: |-
                  Storage nodes over all racks, 1 to 512; what `kubectl scale` changes. A node that is added
                  takes its share of the data; one that is taken away first gives all that it has to the others.
                format: int32
                maximum: 512.0
                minimum: 1.0
                type: integer
              objectMetadata:
                default:
                  annotations: {}
                  labels: {}
                description: |-
                  Labels and annotations of everything that is made for the cluster, but for its volumes. Pods that have
                  others are replaced one after the other.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations.
                    maxProperties: 32
                    type: object
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Labels; those that the operator sets itself cannot be replaced.
                    maxProperties: 32
                    type: object
                type: object
              paused:
                default: false
                description: Nothing is changed while this is true; the status is still kept.
                type: boolean
              podTemplate:
                default: {}
                description: |-
                  Additions to the pods: metadata.labels, metadata.annotations and spec, merged by name over
                  what the operator makes. What the operator needs for itself cannot be replaced.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              repair:
                default:
                  afterAwaySeconds: 10800
                  intervalSeconds: 86400
                  overdueAfterSeconds: 259200
                  replaceAfterSeconds: 0
                description: When all replicas are compared with each other from beginning to end.
                properties:
                  afterAwaySeconds:
                    default: 10800
                    description: |-
                      Seconds that a node may be away until all that it has is compared once it is back. Others keep
                      notes of what it missed for `handoff.hints_max_age`.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  intervalSeconds:
                    default: 86400
                    description: "Seconds from the end of one round to the next; 0: only after changes of the topology."
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  overdueAfterSeconds:
                    default: 259200
                    description: >-
                      Seconds after the last complete round from which the condition RepairOverdue is
                      true.
                    format: int64
                    maximum: 63072000.0
                    minimum: 600.0
                    type: integer
                  replaceAfterSeconds:
                    default: 0
                    description: |-
                      Seconds after which a node gets a new volume once its worker is gone for good, so that its copies are made anew
                      from the others; 0: never. Gone for good means that Kubernetes has no such worker any more, nor any other that
                      could use the volume.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "repair.overdueAfterSeconds must be more than repair.intervalSeconds: a repair takes time"
                  rule: self.overdueAfterSeconds > self.intervalSeconds
              replication:
                default:
                  allowWeakQuorum: false
                  factors:
                  - datacenter: dc1
                    factor: 3
                  sloppyQuorum: true
                description: Copies of the data, and how many must answer. Fixed when the cluster is created.
                properties:
                  allowWeakQuorum:
                    default: false
                    description: |-
                      Take a readQuorum and writeQuorum that do not overlap. Two of local_quorum do, as long as a
                      client stays with one data center.
                    type: boolean
                  factors:
                    default:
                    - datacenter: dc1
                      factor: 3
                    description: Copies (N) in each data center.
                    items:
                      description: Copies in one data center.
                      properties:
                        datacenter:
                          description: Name of the data center.
                          maxLength: 40
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        factor:
                          description: Copies of every key there.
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
                      Replicas (R) that must answer a read of a bucket without settings of its own: a count, or
                      one, quorum, all, local_one, local_quorum (a majority in the data center of the node that was
                      asked) or each_quorum (a majority in each). When absent, quorum.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                  sloppyQuorum:
                    default: true
                    description: Whether stand-in copies count while owners are down.
                    type: boolean
                  writeQuorum:
                    description: Copies (W) that must be stored before a write is confirmed, likewise.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                type: object
                x-kubernetes-validations:
                - message: readQuorum is at most the number of copies (the sum of the factors)
                  rule: "!has(self.readQuorum) || string(self.readQuorum).matches('^[a-z_]+$') || int(self.readQuorum) <= self.factors.map(f, f.factor).sum()"
                - message: writeQuorum is at most the number of copies (the sum of the factors)
                  rule: "!has(self.writeQuorum) || string(self.writeQuorum).matches('^[a-z_]+$') || int(self.writeQuorum) <= self.factors.map(f, f.factor).sum()"
                - message: "a read may miss an acknowledged write: readQuorum and writeQuorum together must be more than the number of copies, or each of them local_quorum or each_quorum; raise one, or set allowWeakQuorum"
                  rule: "self.allowWeakQuorum || (has(self.readQuorum) && string(self.readQuorum) in ['local_quorum', 'each_quorum'] && has(self.writeQuorum) && string(self.writeQuorum) in ['local_quorum', 'each_quorum']) || (!has(self.readQuorum) || string(self.readQuorum) == 'quorum' ? self.factors.map(f, f.factor).sum() / 2 + 1 : string(self.readQuorum) == 'one' || string(self.readQuorum) == 'local_one' ? 1 : string(self.readQuorum) == 'all' ? self.factors.map(f, f.factor).sum() : string(self.readQuorum) == 'local_quorum' ? self.factors.map(f, f.factor / 2 + 1).min() : string(self.readQuorum) == 'each_quorum' ? self.factors.map(f, f.factor / 2 + 1).sum() : int(self.readQuorum)) + (!has(self.writeQuorum) || string(self.writeQuorum) == 'quorum' ? self.factors.map(f, f.factor).sum() / 2 + 1 : string(self.writeQuorum) == 'one' || string(self.writeQuorum) == 'local_one' ? 1 : string(self.writeQuorum) == 'all' ? self.factors.map(f, f.factor).sum() : string(self.writeQuorum) == 'local_quorum' ? self.factors.map(f, f.factor / 2 + 1).min() : string(self.writeQuorum) == 'each_quorum' ? self.factors.map(f, f.factor / 2 + 1).sum() : int(self.writeQuorum)) > self.factors.map(f, f.factor).sum()"
                - message: "replication is fixed when the cluster is created: it stands in the cluster document from then on"
                  rule: self == oldSelf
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
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                      x-kubernetes-int-or-string: true
                    default:
                      memory: 1Gi
                    description: >-
                      What it may use at most. A memory limit must leave room for the caches in
                      `config`.
                    maxProperties: 8
                    type: object
                  requests:
                    additionalProperties:
                      maxLength: 32
                      pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                      x-kubernetes-int-or-string: true
                    default:
                      cpu: 250m
                      memory: 512Mi
                    description: What the scheduler sets aside.
                    maxProperties: 8
                    type: object
                type: object
              restoreFrom:
                description: >-
                  The backup that a new cluster begins with. It is restored once; until then
                  clients get a retryable error. Removing the field abandons the restore.
                properties:
                  backup:
                    description: Name of the backup; when absent, the newest one of all buckets.
                    maxLength: 255
                    minLength: 1
                    pattern: ^[a-zA-Z0-9]
                    type: string
                  place:
                    description: Where backups are kept.
                    properties:
                      s3:
                        description: A bucket of an S3 server.
                        properties:
                          bucket:
                            description: Its name.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][-.a-z0-9]*[a-z0-9]$
                            type: string
                          caSecret:
                            description: |-
                              Secret in the same namespace with the authorities that the server's certificate may come from, as `ca.crt`;
                              when absent, the public ones.
                            maxLength: 253
                            minLength: 1
                            type: string
                          credentialsSecret:
                            description: |-
                              Secret in the same namespace with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, and `AWS_SESSION_TOKEN`
                              where there is one; when absent, the ServiceAccount has an identity of its own.
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: >-
                              Address of the server, such as `https://minio.storage.svc:9000`; when absent,
                              that of Amazon.
                            maxLength: 512
                            minLength: 1
                            pattern: ^https?://[^/]
                            type: string
                          prefix:
                            description: >-
                              What the names of all objects begin with, such as `prod/shop`; when absent,
                              nothing.
                            maxLength: 512
                            minLength: 1
                            type: string
                          region:
                            description: Its region.
                            maxLength: 63
                            minLength: 1
                            type: string
                        required:
                        - bucket
                        type: object
                      volume:
                        description: A folder of a volume.
                        properties:
                          claim:
                            description: PersistentVolumeClaim in the same namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          path:
                            description: The folder, from the top of the volume; when absent, the top itself.
                            maxLength: 512
                            minLength: 1
                            type: string
                            x-kubernetes-validations:
                            - message: "path stays within the volume: leave out .."
                              rule: "!self.split('/').exists(part, part == '..')"
                        required:
                        - claim
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: "a place is either s3 or volume: give exactly one of them"
                      rule: has(self.s3) != has(self.volume)
                  serviceAccountName:
                    description: >-
                      ServiceAccount that the restore runs as, for an S3 server that knows it; when
                      absent, that of the nodes.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - place
                type: object
              ring:
                default: {}
                description: How the ring is cut. Fixed when the cluster is created.
                properties:
                  initialPartitions:
                    description: |-
                      Partitions at the beginning, a power of two; when absent, near 64 partition replicas for
                      each node.
                    format: int32
                    maximum: 65536.0
                    minimum: 16.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "initialPartitions cannot change: the ring is cut when the cluster is created"
                  rule: >-
                    has(self.initialPartitions) == has(oldSelf.initialPartitions) &&
                    (!has(self.initialPartitions) || self.initialPartitions == oldSelf.initialPartitions)
                - message: initialPartitions is a power of two from 16 to 65536
                  rule: "!has(self.initialPartitions) || self.initialPartitions in [16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 8192, 16384, 32768, 65536]"
              serviceAccountName:
                description: >-
                  ServiceAccount of the pods, in the same namespace; when absent, one without
                  rights is made.
                maxLength: 253
                minLength: 1
                type: string
              storage:
                description: The volume of each node.
                properties:
                  retention:
                    default:
                      whenDeleted: Retain
                      whenScaled: Retain
                    description: What becomes of volumes that no node uses any more.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: >-
                          After the KVCluster was deleted. A new KVCluster of the same name finds kept
                          data again.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: "After a node left the cluster: Delete only once the cluster document no longer names it."
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                  size:
                    description: Size of each volume. It may grow, where the storage class lets volumes grow.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: storage.size is at least 64Mi
                      rule: quantity(string(self)).compareTo(quantity('64Mi')) >= 0
                  storageClassName:
                    description: >-
                      Class of the volumes; when absent, the default of the Kubernetes cluster. It
                      cannot change.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - size
                type: object
                x-kubernetes-validations:
                - message: "storageClassName cannot change: volumes do not move between classes; create another KVCluster"
                  rule: >-
                    has(self.storageClassName) == has(oldSelf.storageClassName) &&
                    (!has(self.storageClassName) || self.storageClassName == oldSelf.storageClassName)
              terminationGracePeriodSeconds:
                default: 60
                description: |-
                  Seconds a node gets to stop: it stops taking requests, finishes those in flight and closes
                  its store.
                format: int64
                maximum: 3600.0
                minimum: 5.0
                type: integer
              tls:
                description: |-
                  Certificates, by which connections are encrypted and nodes know each other; when absent, all connections are
                  plain.
                properties:
                  clients:
                    description: Which connections a port takes.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  extraNames:
                    description: >-
                      DNS names and IP addresses at which clients reach the nodes, besides those that
                      Kubernetes gives them.
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 32
                    type: array
                  issuerRef:
                    description: >-
                      Issuer of cert-manager that certificates come from; when absent, the operator
                      makes an authority for this cluster.
                    properties:
                      group:
                        default: cert-manager.io
                        description: Its API group.
                        maxLength: 253
                        minLength: 1
                        type: string
                      kind:
                        default: Issuer
                        description: Issuer, ClusterIssuer, or the kind of an issuer from elsewhere.
                        maxLength: 63
                        minLength: 1
                        type: string
                      name:
                        description: "Its name: an Issuer is in the same namespace."
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  peers:
                    description: Which connections a port takes.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  secretName:
                    description: |-
                      Secret of your own in the same namespace with `tls.crt`, `tls.key` and `ca.crt`, as `kvasir cert node` makes
                      them. All nodes take the same; they see within two minutes that it changed. Its key `levels` says which
                      connections the ports take: both kinds without it.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: "a Secret of your own brings its names and levels: leave out peers, clients, extraNames and issuerRef, or secretName"
                  rule: "!has(self.secretName) || !(has(self.issuerRef) || has(self.peers) || has(self.clients) || has(self.extraNames))"
              topology:
                default:
                  allowMultipleNodesPerWorker: false
                  racks: []
                description: Racks, and which workers they are.
                properties:
                  allowMultipleNodesPerWorker:
                    default: false
                    description: |-
                      Take two nodes on one worker. Copies of a key never share a worker all the same, so this
                      needs as many workers as copies; meant for trials. Of the nodes on one worker an eviction takes one; to drain
                      it of all: `kubectl drain WORKER --disable-eviction --pod-selector=kvasir.dev/cluster=NAME`.
                    type: boolean
                  racks:
                    default: []
                    description: |-
                      Racks; the nodes are spread over them evenly. Without any there is one, `default`, in the
                      one data center. Where racks are added or removed nodes come in the ones that have too few
                      and leave those that have too many, one after the other, each with what it stores.
                    items:
                      description: "One rack: a StatefulSet of its own."
                      properties:
                        datacenter:
                          default: dc1
                          description: The data center that it belongs to. It cannot change.
                          maxLength: 40
                          minLength: 1
                          type: string
                        name:
                          description: Name; part of the names of its pods. Another name is another rack.
                          maxLength: 11
                          minLength: 1
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                        nodeSelector:
                          additionalProperties:
                            type: string
                          default: {}
                          description: Only workers with these labels.
                          maxProperties: 16
                          type: object
                        resources:
                          description: CPU and memory of its nodes; when absent, as `spec.resources` says.
                          properties:
                            limits:
                              additionalProperties:
                                maxLength: 32
                                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                                x-kubernetes-int-or-string: true
                              default:
                                memory: 1Gi
                              description: >-
                                What it may use at most. A memory limit must leave room for the caches in
                                `config`.
                              maxProperties: 8
                              type: object
                            requests:
                              additionalProperties:
                                maxLength: 32
                                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                                x-kubernetes-int-or-string: true
                              default:
                                cpu: 250m
                                memory: 512Mi
                              description: What the scheduler sets aside.
                              maxProperties: 8
                              type: object
                          type: object
                        storage:
                          description: The volumes of its nodes, where they differ from `spec.storage`.
                          properties:
                            size:
                              description: Size of each volume. It may grow; volumes that are larger stay as they are.
                              maxLength: 32
                              pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                              x-kubernetes-int-or-string: true
                              x-kubernetes-validations:
                              - message: storage.size is at least 64Mi
                                rule: quantity(string(self)).compareTo(quantity('64Mi')) >= 0
                            storageClassName:
                              description: Class of the volumes. It cannot change.
                              maxLength: 253
                              minLength: 1
                              type: string
                          type: object
                        weight:
                          default: 100
                          description: |-
                            Share of the data that its nodes hold, relative to those of other racks in the data center: 200 is twice
                            what 100 is. It cannot change.
                          format: int32
                          maximum: 10000.0
                          minimum: 1.0
                          type: integer
                        zone:
                          default: ""
                          description: >-
                            Only workers with this `topology.kubernetes.io/zone`; empty for any. It cannot
                            change.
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
                - message: "a rack cannot be given another data center, zone or weight: remove it and add one of another name"
                  rule: >-
                    oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || (r.datacenter ==
                    o.datacenter && r.zone == o.zone && r.weight == o.weight))) && ((size(self.racks) ==
                    0) == (size(oldSelf.racks) == 0) || (self.racks.all(r, r.name != 'default' ||
                    r.zone == '') && oldSelf.racks.all(o, o.name != 'default' || o.zone == '')))
                - message: "the storageClassName of a rack cannot change: volumes do not move between classes; remove the rack and add one of another name"
                  rule: "oldSelf.racks.all(o, self.racks.all(r, r.name != o.name || (has(r.storage) && has(r.storage.storageClassName) ? r.storage.storageClassName : '') == (has(o.storage) && has(o.storage.storageClassName) ? o.storage.storageClassName : '')))"
              updateStrategy:
                default:
                  minReadySeconds: 10
                  type: RollingUpdate
                description: >-
                  How pods are replaced when their template changes, and after `kubectl rollout
                  restart` of a StatefulSet.
                properties:
                  minReadySeconds:
                    default: 10
                    description: Seconds that a replaced node must be ready before the next one goes.
                    format: int32
                    maximum: 3600.0
                    minimum: 0.0
                    type: integer
                  type:
                    default: RollingUpdate
                    description: Who replaces them.
                    enum:
                    - RollingUpdate
                    - OnDelete
                    type: string
                type: object
            required:
            - clusterName
            - image
            - nodes
            - storage
            type: object
            x-kubernetes-validations:
            - message: "nodes must be at least the sum of the replication factors: raise nodes, or lower a factor before the cluster is created"
              rule: self.nodes >= self.replication.factors.map(f, f.factor).sum()
            - message: >-
                every data center in replication.factors needs a rack in topology.racks that
                names it; without racks there is one data center
              rule: "size(self.topology.racks) == 0 ? size(self.replication.factors) == 1 : self.replication.factors.all(f, self.topology.racks.exists(r, r.datacenter == f.datacenter))"
            - message: every rack names a data center that stands in replication.factors
              rule: >-
                self.topology.racks.all(r, self.replication.factors.exists(f, f.datacenter ==
                r.datacenter))
            - message: "without users whoever reaches the Redis port could read and write everything: set access.secretName, or clientService.redis to false"
              rule: "!self.clientService.redis || has(self.access)"
            - message: "tls cannot be taken away, since nodes with and without certificates would refuse each other: set tls.peers and tls.clients to Off"
              rule: "!has(oldSelf.tls) || has(oldSelf.tls.secretName) || has(self.tls)"
            - message: "nodes with certificates of different authorities would refuse each other: set tls.peers to Prefer first, and tls.secretName once status.tls says so"
              rule: "!has(oldSelf.tls) || has(oldSelf.tls.secretName) || !has(self.tls) || !has(self.tls.secretName) || (has(oldSelf.tls.peers) && oldSelf.tls.peers != 'Require')"
          status:
            description: What is, as the operator last saw it.
            properties:
              clusterID:
                description: Identity of the cluster, from the moment it was formed.
                maxLength: 36
                type: string
              conditions:
                default: []
                description: What holds, with reasons.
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
              nodeStatuses:
                default: []
                description: One row for each node, by node id.
                items:
                  description: >-
                    One node. Written when something in it changes; it holds nothing that changes
                    by itself.
                  properties:
                    awaySince:
                      description: |-
                        Since when its peers do not hear it; kept after a long absence until all that it has was
                        compared with the others.
                      format: date-time
                      type: string
                    machine:
                      description: The machine that the cluster document names for it; empty when it is no member.
                      maxLength: 253
                      type: string
                    nodeID:
                      description: "Its identity: written on its volume."
                      maxLength: 36
                      type: string
                    partitions:
                      description: Partition replicas that it owns.
                      format: int32
                      type: integer
                    pod:
                      description: Its pod; empty when no pod shows this identity.
                      maxLength: 63
                      type: string
                    podUID:
                      description: UID of the pod.
                      maxLength: 64
                      type: string
                    rack:
                      description: Its rack.
                      maxLength: 63
                      type: string
                    state:
                      description: What it is and how it is.
                      enum:
                      - Up
                      - Suspect
                      - Down
                      - Outside
                      type: string
                    version:
                      description: Version of its program.
                      maxLength: 64
                      type: string
                    volumeUID:
                      description: UID of the claim of its volume.
                      maxLength: 64
                      type: string
                    worker:
                      description: The worker that the pod runs on.
                      maxLength: 253
                      type: string
                    workerGoneSince:
                      description: Since when its worker is gone for good, and no other can use its volume.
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
                description: Pods that exist.
                format: int32
                type: integer
              observedGeneration:
                description: The generation of the spec that all of this was computed from.
                format: int64
                type: integer
              operation:
                description: >-
                  The one change of the topology that is under way, written before anything is
                  done.
                properties:
                  baseEpoch:
                    default: 0
                    description: Epoch of the document that it began on; 0 before there is one.
                    format: int64
                    type: integer
                  doneEpoch:
                    description: Epoch in which the document recorded it as done.
                    format: int64
                    type: integer
                  id:
                    description: "Its id: that of the operation posted to the nodes, where one is posted."
                    maxLength: 64
                    minLength: 1
                    type: string
                  layout:
                    default: ""
                    description: "Repair: hash of the members and of how much each owned when it began."
                    maxLength: 16
                    type: string
                  machine:
                    default: ""
                    description: "Relocate: the machine it runs on now."
                    maxLength: 253
                    type: string
                  movedBytes:
                    description: Bytes of keys and values that went to new owners.
                    format: int64
                    minimum: 0.0
                    type: integer
                  movesDone:
                    description: Those of them that have their new owner.
                    format: int32
                    minimum: 0.0
                    type: integer
                  movesTotal:
                    description: Copies of partitions that it moves, once the nodes have planned it.
                    format: int32
                    minimum: 0.0
                    type: integer
                  nodeID:
                    default: ""
                    description: The node that it is about; empty for Form.
                    maxLength: 36
                    type: string
                  pod:
                    default: ""
                    description: Its pod.
                    maxLength: 63
                    type: string
                  podUID:
                    default: ""
                    description: UID of the pod when it began.
                    maxLength: 64
                    type: string
                  progressPercent:
                    description: "Repair: how much is compared, in hundredths."
                    format: int32
                    maximum: 100.0
                    minimum: 0.0
                    type: integer
                  refusal:
                    default: ""
                    description: >-
                      Why the nodes refused it for good; empty when they did not. Other work goes on
                      meanwhile.
                    maxLength: 1024
                    type: string
                  replaces:
                    default: ""
                    description: "Replace: the lost member whose copies are made anew on the node."
                    maxLength: 36
                    type: string
                  startedAt:
                    description: When it began.
                    format: date-time
                    type: string
                  step:
                    description: How far it is.
                    enum:
                    - Requested
                    - Posted
                    - Cancelling
                    - Verified
                    - Shrinking
                    - Volume
                    type: string
                  type:
                    description: What is done.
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
                    description: Claim of its volume.
                    maxLength: 253
                    type: string
                  volumeUID:
                    default: ""
                    description: UID of the claim when it began.
                    maxLength: 64
                    type: string
                  withoutData:
                    default: false
                    description: |-
                      No data moves. Join: others join right after it, and the last one takes the data of all in one
                      go. Leave: the node has none.
                    type: boolean
                required:
                - id
                - startedAt
                - step
                - type
                type: object
              phase:
                default: ""
                description: One word for people; programs read the conditions.
                maxLength: 32
                type: string
              readyNodes:
                default: 0
                description: Pods that are ready and members of the ring.
                format: int32
                type: integer
              repair:
                description: When all replicas were compared last.
                properties:
                  attemptedAt:
                    description: When one was given up since then; it is asked for again.
                    format: date-time
                    type: string
                  completedAt:
                    description: When the last one came to its end, every pair of replicas compared.
                    format: date-time
                    type: string
                  layout:
                    default: ""
                    description: "Hash of the members and of how much each owned then: another one calls for a new repair."
                    maxLength: 16
                    type: string
                type: object
              restore:
                description: What became of `spec.restoreFrom`.
                properties:
                  backup:
                    description: Name of the backup.
                    maxLength: 255
                    type: string
                  completedAt:
                    description: When it ended.
                    format: date-time
                    type: string
                  keys:
                    description: Keys that were restored.
                    format: int64
                    type: integer
                  message:
                    default: ""
                    description: What it waits for, or why it failed and what to do.
                    maxLength: 1024
                    type: string
                  phase:
                    default: Pending
                    description: How far it is.
                    enum:
                    - Pending
                    - Running
                    - Succeeded
                    - Failed
                    type: string
                  startedAt:
                    description: When it began.
                    format: date-time
                    type: string
                  valueBytes:
                    description: Bytes of their values.
                    format: int64
                    type: integer
                type: object
              ring:
                description: The cluster document, as most nodes have it.
                properties:
                  balanced:
                    default: ""
                    description: |-
                      Hash of the members, their machines and how much each owned after the last change that moved
                      data to its end: only another one can call for a rebalance.
                    maxLength: 16
                    type: string
                  epoch:
                    description: Number of the document.
                    format: int64
                    type: integer
                  hash:
                    description: Its hash.
                    maxLength: 64
                    type: string
                  members:
                    description: Members that it names.
                    format: int32
                    type: integer
                  partitions:
                    description: Partitions that the ring is cut into.
                    format: int32
                    type: integer
                required:
                - epoch
                - hash
                - members
                - partitions
                type: object
              selector:
                default: ""
                description: Label selector of the pods, for the scale subresource.
                maxLength: 256
                type: string
              tls:
                description: The certificates of the nodes, where the operator keeps them.
                properties:
                  authorityExpiresAt:
                    description: Until when the authority is.
                    format: date-time
                    type: string
                  clients:
                    description: Which connections of clients are.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  expiresAt:
                    description: Until when the certificate is good; it is renewed a month before.
                    format: date-time
                    type: string
                  peers:
                    description: Which connections between nodes are taken now.
                    enum:
                    - "Off"
                    - Prefer
                    - Require
                    type: string
                  waitsFor:
                    default: ""
                    description: What the next step of a change waits for; empty when all is as wanted.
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
                description: Pods that run what the spec asks for.
                format: int32
                type: integer
              version:
                default: ""
                description: Version of the program that all ready nodes run; the lowest where they differ.
                maxLength: 64
                type: string
              volumeSize:
                description: |-
                  Size that the smallest volume asks for. The spec may be set back as far as this where volumes
                  cannot grow.
                maxLength: 32
                pattern: ^[0-9]+(\.[0-9]+)?(m|k|Ki|M|Mi|G|Gi|T|Ti|P|Pi|E|Ei)?$
                x-kubernetes-int-or-string: true
            type: object
        required:
        - spec
        title: KVCluster
        type: object
        x-kubernetes-validations:
        - message: "metadata.name has at most 40 characters: the names of pods and their labels are made from it"
          rule: size(self.metadata.name) <= 40
        - message: "metadata.name begins with a letter and has only a-z, 0-9 and -: Services are named after it"
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: "storage.size cannot shrink below what the volumes have (status.volumeSize): a volume never gets smaller"
          rule: >-
            quantity(string(self.spec.storage.size)).compareTo(quantity(string(oldSelf.spec.storage.size))) >= 0 || (has(self.status) && has(self.status.volumeSize) && quantity(string(self.spec.storage.size)).compareTo(quantity(string(self.status.volumeSize))) >= 0)
        - message: "restoreFrom is for a new cluster, and this one is formed: create another KVCluster with it"
          rule: "!has(self.spec.restoreFrom) || has(oldSelf.spec.restoreFrom) || !has(oldSelf.status) || !has(oldSelf.status.clusterID)"
        - message: "restoreFrom was carried out and never is again: leave it as it is or take it away; for another backup create another KVCluster"
          rule: "!has(self.spec.restoreFrom) || !has(oldSelf.spec.restoreFrom) || !has(oldSelf.status) || !has(oldSelf.status.restore) || oldSelf.status.restore.phase != 'Succeeded' || self.spec.restoreFrom == oldSelf.spec.restoreFrom"
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.nodes
        statusReplicasPath: .status.nodes
      status: {}
