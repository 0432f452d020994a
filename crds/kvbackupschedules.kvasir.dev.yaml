# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvbackupschedules.kvasir.dev
spec:
  group: kvasir.dev
  names:
    categories:
    - all
    kind: KVBackupSchedule
    plural: kvbackupschedules
    shortNames:
    - kvbs
    singular: kvbackupschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .spec.suspend
      name: Suspended
      type: boolean
    - jsonPath: .status.lastSuccessfulTime
      name: Last success
      type: date
    - description: Name of the latest complete backup
      jsonPath: .status.lastBackup.name
      name: Backup
      type: string
    - jsonPath: .status.conditions[?(@.type=="BackupOverdue")].status
      name: Overdue
      type: string
    - jsonPath: .status.conditions[?(@.type=="Valid")].status
      name: Valid
      type: string
    - jsonPath: .status.conditions[?(@.type=="Degraded")].status
      name: Degraded
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Scheduled backups of a KVCluster to an S3 bucket or a volume.
        properties:
          spec:
            description: |-
              Scheduled backups of a cluster, run by a CronJob. A backup that is due while the previous one is
              running waits for it.
            properties:
              activeDeadlineSeconds:
                default: 86400
                description: Seconds after which an unfinished backup fails.
                format: int64
                maximum: 2592000.0
                minimum: 60.0
                type: integer
              buckets:
                description: Kvasir buckets to back up. If empty, all buckets.
                items:
                  maxLength: 255
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              cluster:
                description: |-
                  Name of the KVCluster to back up, in the same namespace. After a change, `keep` no longer
                  removes the old cluster's backups.
                maxLength: 40
                minLength: 1
                type: string
              full:
                description: Writes all files again instead of reusing those of earlier backups.
                type: boolean
              keep:
                description: |-
                  Number of backups to retain, counting only those of this cluster with the same `buckets`.
                  Older ones are deleted after each successful backup. If unset, all are retained.
                format: int32
                maximum: 100000.0
                minimum: 1.0
                type: integer
              maxFileAgeSeconds:
                description: |-
                  Seconds for which files of earlier backups are reused; 7 days if unset. Keep it well below the
                  age at which the storage expires or unlocks files.
                format: int64
                maximum: 315360000.0
                minimum: 60.0
                type: integer
              overdueAfterSeconds:
                description: |-
                  Seconds after the last successful backup at which the BackupOverdue condition becomes true.
                  Defaults to 1.5 times the longest interval of the schedule: 36 hours for a daily backup.
                format: int64
                maximum: 63072000.0
                minimum: 60.0
                type: integer
              place:
                description: Destination of the backups. Set exactly one of `s3` and `volume`.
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
              schedule:
                description: |-
                  Backup schedule in cron format: minute, hour, day of month, month, day of week. `30 4 * * *`
                  runs daily at 04:30, and `@hourly` at the start of every hour.
                maxLength: 128
                minLength: 1
                type: string
              serviceAccountName:
                description: |-
                  ServiceAccount of the backup Jobs, for S3 authentication by web identity. Defaults to that
                  of the nodes.
                maxLength: 253
                minLength: 1
                type: string
              suspend:
                default: false
                description: Do not start new backups. A running backup continues.
                type: boolean
              timeZone:
                description: |-
                  Time zone of the schedule, such as `Europe/Berlin`. Defaults to that of the Kubernetes
                  control plane, usually UTC.
                maxLength: 64
                minLength: 1
                type: string
            required:
            - cluster
            - place
            - schedule
            type: object
          status:
            default:
              observedGeneration: -1
            description: Observed state of the backup schedule.
            properties:
              conditions:
                default: []
                description: |-
                  The conditions `Ready`, `Stalled`, `Valid`, `BackupOverdue` and `Degraded`, which is true
                  while a backup cannot start.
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
              lastBackup:
                description: The latest successful backup.
                properties:
                  keys:
                    default: 0
                    description: Number of keys in the backup.
                    format: int64
                    type: integer
                  name:
                    description: Name of the backup at its destination, for use in `restoreFrom.backup`.
                    maxLength: 255
                    type: string
                  startedAt:
                    description: Start time of the backup. It includes every write acknowledged before this time.
                    format: date-time
                    type: string
                  storedBytes:
                    default: 0
                    description: Compressed size of the backup, in bytes.
                    format: int64
                    type: integer
                  valueBytes:
                    default: 0
                    description: Total size of the backed-up values, in bytes.
                    format: int64
                    type: integer
                required:
                - name
                type: object
              lastFailure:
                description: The latest failed backup.
                properties:
                  job:
                    description: Name of the failed Job.
                    maxLength: 253
                    type: string
                  message:
                    description: Cause of the failure and its remedy.
                    maxLength: 1024
                    type: string
                  time:
                    description: Time at which the backup failed.
                    format: date-time
                    type: string
                required:
                - job
                - message
                - time
                type: object
              lastSuccessfulTime:
                description: Completion time of the latest successful backup.
                format: date-time
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status reflects.
                format: int64
                type: integer
            type: object
        required:
        - spec
        title: KVBackupSchedule
        type: object
        x-kubernetes-validations:
        - message: "metadata.name must be at most 45 characters long: the CronJob name is derived from it"
          rule: size(self.metadata.name) <= 45
    served: true
    storage: true
    subresources:
      status: {}
