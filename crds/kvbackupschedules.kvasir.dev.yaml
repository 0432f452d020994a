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
    - description: The newest one
      jsonPath: .status.lastBackup.name
      name: Backup
      type: string
    - jsonPath: .status.conditions[?(@.type=="BackupOverdue")].status
      name: Overdue
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Backups of a KVCluster by schedule, into an S3 bucket or a volume.
        properties:
          spec:
            description: |-
              Backups of a cluster by schedule.

              Kubernetes starts them, by a CronJob. One that is due while another runs waits for it.
            properties:
              activeDeadlineSeconds:
                default: 86400
                description: Seconds after which a backup that is not done has failed.
                format: int64
                maximum: 2592000.0
                minimum: 60.0
                type: integer
              buckets:
                description: Buckets of the cluster that are kept; when empty, all.
                items:
                  maxLength: 255
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              cluster:
                description: Name of the KVCluster, in the same namespace.
                maxLength: 40
                minLength: 1
                type: string
              keep:
                description: >-
                  How many backups of this cluster with the same `buckets` are kept; older ones
                  are removed after each success. When absent, all.
                format: int32
                maximum: 100000.0
                minimum: 1.0
                type: integer
              overdueAfterSeconds:
                description: |-
                  Seconds after the last success from which the condition BackupOverdue is true. When absent, half as long again
                  as the longest time between two backups: 36 hours for one a day.
                format: int64
                maximum: 63072000.0
                minimum: 60.0
                type: integer
              place:
                description: Where the backups are kept.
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
              schedule:
                description: |-
                  When a backup begins, as crontab has it: minute, hour, day of the month, month, day of the week. `30 4 * * *` is
                  every day at half past four, `@hourly` every full hour.
                maxLength: 128
                minLength: 1
                type: string
              serviceAccountName:
                description: >-
                  ServiceAccount that backups run as, for an S3 server that knows it; when
                  absent, that of the nodes.
                maxLength: 253
                minLength: 1
                type: string
              suspend:
                default: false
                description: Begin no backup while this is true. One that runs comes to its end.
                type: boolean
              timeZone:
                description: >-
                  Time zone of the schedule, such as `Europe/Berlin`; when absent, that of
                  Kubernetes itself, mostly UTC.
                maxLength: 64
                minLength: 1
                type: string
            required:
            - cluster
            - place
            - schedule
            type: object
            x-kubernetes-validations:
            - message: "cluster cannot change: create another KVBackupSchedule"
              rule: self.cluster == oldSelf.cluster
          status:
            description: What became of the backups.
            properties:
              conditions:
                default: []
                description: "`Valid` and `BackupOverdue`."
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
                description: The newest complete one.
                properties:
                  keys:
                    default: 0
                    description: Keys in it.
                    format: int64
                    type: integer
                  name:
                    description: "Its name in its place: what `restoreFrom.backup` takes."
                    maxLength: 255
                    type: string
                  startedAt:
                    description: "When it began: whatever was acknowledged before is in it."
                    format: date-time
                    type: string
                  storedBytes:
                    default: 0
                    description: Bytes that were stored for it, packed.
                    format: int64
                    type: integer
                  valueBytes:
                    default: 0
                    description: Bytes of all values.
                    format: int64
                    type: integer
                required:
                - name
                type: object
              lastFailure:
                description: The newest that failed.
                properties:
                  job:
                    description: Its Job.
                    maxLength: 253
                    type: string
                  message:
                    description: Why, and what to do.
                    maxLength: 1024
                    type: string
                  time:
                    description: When it was given up.
                    format: date-time
                    type: string
                required:
                - job
                - message
                - time
                type: object
              lastSuccessfulTime:
                description: When one was complete last.
                format: date-time
                type: string
              observedGeneration:
                description: The generation of the spec that all of this was computed from.
                format: int64
                type: integer
            type: object
        required:
        - spec
        title: KVBackupSchedule
        type: object
        x-kubernetes-validations:
        - message: "metadata.name has at most 45 characters: the name of the CronJob is made from it"
          rule: size(self.metadata.name) <= 45
    served: true
    storage: true
    subresources:
      status: {}
