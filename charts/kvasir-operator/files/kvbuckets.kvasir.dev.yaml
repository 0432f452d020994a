# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvbuckets.kvasir.dev
spec:
  group: kvasir.dev
  names:
    categories:
    - all
    kind: KVBucket
    plural: kvbuckets
    shortNames:
    - kvbk
    singular: kvbucket
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.bucketName
      name: Bucket
      type: string
    - jsonPath: .status.settings.mode
      name: Mode
      type: string
    - jsonPath: .status.settings.ttlSeconds
      name: TTL
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: The settings of a bucket in a KVCluster.
        properties:
          spec:
            description: |-
              The settings of a bucket. The operator reverts changes made by other means. Deleting the
              resource keeps the bucket's data and settings.
            properties:
              atomic:
                description: |-
                  Which writes are linearizable, and so need a majority of the key's owners: none, those that
                  depend on what the key holds, or all. `false` means `off`. If unset, the bucket keeps its
                  setting: at first `conditional`, or `off` in a cluster that was upgraded from 0.6. In a
                  Redis database, `off` applies only at a local `writeQuorum`.
                enum:
                - "off"
                - conditional
                - all
                - false
                x-kubernetes-preserve-unknown-fields: true
              bucketName:
                description: Name of the bucket. Defaults to the name of this resource. Immutable.
                maxLength: 255
                minLength: 1
                type: string
              cluster:
                description: |-
                  Name of the KVCluster, in the same namespace. Changing it moves no data, and leaves the
                  bucket in the old cluster as it is.
                maxLength: 40
                minLength: 1
                pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                type: string
              durability:
                description: "When a write is synced to disk. Defaults to `group`: before it is acknowledged."
                enum:
                - memory
                - periodic
                - group
                - each
                type: string
              mode:
                description: |-
                  How concurrent writes are resolved. Fixed once the bucket is declared. A new bucket defaults to
                  `siblings`, a Redis database to `redis`.
                enum:
                - siblings
                - lastWriteWins
                - redis
                type: string
              readQuorum:
                description: |-
                  Consistency level of reads: a number of replicas or a name such as `quorum`. Defaults to the
                  cluster's.
                maxLength: 12
                maximum: 56.0
                minimum: 1.0
                pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                x-kubernetes-int-or-string: true
              sloppyQuorum:
                description: |-
                  Whether fallback nodes count towards a quorum. Defaults to the cluster's setting. A Redis
                  database is strict whatever this says, unless its `writeQuorum` is a local level.
                type: boolean
              ttlSeconds:
                description: TTL of values that are written without one. If unset, they do not expire.
                format: int64
                maximum: 3162240000.0
                minimum: 1.0
                type: integer
              writeQuorum:
                description: Consistency level of writes. Defaults to the cluster's.
                maxLength: 12
                maximum: 56.0
                minimum: 1.0
                pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                x-kubernetes-int-or-string: true
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: "bucketName cannot change: create another KVBucket"
              rule: >-
                has(self.bucketName) == has(oldSelf.bucketName) && (!has(self.bucketName) ||
                self.bucketName == oldSelf.bucketName)
          status:
            default:
              observedGeneration: -1
            description: Observed state of the bucket.
            properties:
              bucketName:
                default: ""
                description: Name of the bucket.
                maxLength: 255
                type: string
              clusterID:
                description: ID of the cluster that this status describes.
                maxLength: 36
                type: string
              conditions:
                default: []
                description: |-
                  The condition `Ready`: the bucket has the settings of the spec. `Stalled` appears if the
                  spec must change, and `Hibernated` replaces `Ready` while the cluster is hibernated.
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
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                description: The `metadata.generation` that this status reflects.
                format: int64
                type: integer
              settings:
                description: The settings in effect, as a node last reported them.
                properties:
                  atomic:
                    description: |-
                      Which writes are linearizable, and so need a majority of the key's owners: none, those that
                      depend on what the key holds, or all. `false` means `off`. If unset, the bucket keeps its
                      setting: at first `conditional`, or `off` in a cluster that was upgraded from 0.6. In a
                      Redis database, `off` applies only at a local `writeQuorum`.
                    enum:
                    - "off"
                    - conditional
                    - all
                    - false
                    x-kubernetes-preserve-unknown-fields: true
                  durability:
                    description: "When a write is synced to disk. Defaults to `group`: before it is acknowledged."
                    enum:
                    - memory
                    - periodic
                    - group
                    - each
                    type: string
                  mode:
                    description: |-
                      How concurrent writes are resolved. Fixed once the bucket is declared. A new bucket defaults to
                      `siblings`, a Redis database to `redis`.
                    enum:
                    - siblings
                    - lastWriteWins
                    - redis
                    type: string
                  readQuorum:
                    description: |-
                      Consistency level of reads: a number of replicas or a name such as `quorum`. Defaults to the
                      cluster's.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                  sloppyQuorum:
                    description: |-
                      Whether fallback nodes count towards a quorum. Defaults to the cluster's setting. A Redis
                      database is strict whatever this says, unless its `writeQuorum` is a local level.
                    type: boolean
                  ttlSeconds:
                    description: TTL of values that are written without one. If unset, they do not expire.
                    format: int64
                    maximum: 3162240000.0
                    minimum: 1.0
                    type: integer
                  writeQuorum:
                    description: Consistency level of writes. Defaults to the cluster's.
                    maxLength: 12
                    maximum: 56.0
                    minimum: 1.0
                    pattern: ^(one|quorum|all|local_one|local_quorum|each_quorum)$
                    x-kubernetes-int-or-string: true
                type: object
            type: object
        required:
        - spec
        title: KVBucket
        type: object
    served: true
    storage: true
    subresources:
      status: {}
