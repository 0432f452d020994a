# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvbackups.kvasir.dev
spec:
  group: kvasir.dev
  names:
    categories:
    - all
    kind: KVBackup
    plural: kvbackups
    shortNames:
    - kvb
    singular: kvbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - description: Name of the backup at its destination
      jsonPath: .status.backup
      name: Backup
      type: string
    - jsonPath: .status.keys
      name: Keys
      type: integer
    - description: Total size of the values
      jsonPath: .status.valueBytes
      name: Bytes
      type: integer
    - jsonPath: .status.message
      name: Message
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A single backup of a KVCluster to an S3 bucket or a volume.
        properties:
          spec:
            description: |-
              A backup that runs once, as soon as the cluster is available. Immutable. Deleting the KVBackup
              does not delete the stored backup.
            properties:
              activeDeadlineSeconds:
                default: 86400
                description: Seconds after which an unfinished backup fails.
                format: int64
                maximum: 2592000.0
                minimum: 60.0
                type: integer
              allowWithoutQuorum:
                description: |-
                  Saves what the surviving nodes hold after a majority was lost, like `kvasir backup create -r
                  one`. Recent writes and whole partitions may be missing.
                type: boolean
              buckets:
                description: Kvasir buckets to back up. If empty, all buckets.
                items:
                  maxLength: 255
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              cluster:
                description: Name of the KVCluster to back up, in the same namespace.
                maxLength: 40
                minLength: 1
                type: string
              full:
                description: Writes all files again instead of reusing those of earlier backups.
                type: boolean
              maxFileAgeSeconds:
                description: |-
                  Seconds for which files of earlier backups are reused; 7 days if unset. Keep it well below the
                  age at which the storage expires or unlocks files.
                format: int64
                maximum: 315360000.0
                minimum: 60.0
                type: integer
              place:
                description: Destination of the backup. Set exactly one of `s3` and `volume`.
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
                  ServiceAccount of the backup Job, for S3 authentication by web identity. Defaults to that of
                  the nodes.
                maxLength: 253
                minLength: 1
                type: string
            required:
            - cluster
            - place
            type: object
            x-kubernetes-validations:
            - message: "the spec of a KVBackup cannot change: create another KVBackup"
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: Observed state of the backup.
            properties:
              backup:
                description: Name of the backup at its destination, for use in `restoreFrom.backup`.
                maxLength: 255
                type: string
              completedAt:
                description: Time at which the backup succeeded or failed.
                format: date-time
                type: string
              conditions:
                default: []
                description: |-
                  The conditions `Complete` and `Failed`, with the same meaning as for a Job. `Ready` and
                  `Stalled` repeat them for Helm and Flux.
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
              keys:
                description: Number of keys in the backup.
                format: int64
                type: integer
              message:
                default: ""
                description: Why the backup is pending or failed, or warnings from a successful backup.
                maxLength: 1024
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status reflects.
                format: int64
                type: integer
              phase:
                default: Pending
                description: Phase of the backup.
                enum:
                - Pending
                - Running
                - Succeeded
                - Failed
                type: string
              startedAt:
                description: Start time of the backup. It includes every write acknowledged before this time.
                format: date-time
                type: string
              storedBytes:
                description: Compressed size of the backup, in bytes.
                format: int64
                type: integer
              valueBytes:
                description: Total size of the backed-up values, in bytes.
                format: int64
                type: integer
            type: object
        required:
        - spec
        title: KVBackup
        type: object
        x-kubernetes-validations:
        - message: "metadata.name must be at most 52 characters long: the Job name is derived from it"
          rule: size(self.metadata.name) <= 52
    served: true
    storage: true
    subresources:
      status: {}
