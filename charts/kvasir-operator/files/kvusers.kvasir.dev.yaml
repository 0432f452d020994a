# Written by `cargo run -p kvasir-operator --bin crdgen`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: kvusers.kvasir.dev
spec:
  group: kvasir.dev
  names:
    categories:
    - all
    kind: KVUser
    plural: kvusers
    shortNames:
    - kvu
    singular: kvuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.secretName
      name: Secret
      type: string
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
        description: A user of a KVCluster, for which the operator creates a connection Secret.
        properties:
          spec:
            description: A user with the name of this resource. Deleting it revokes its tokens.
            properties:
              cluster:
                description: |-
                  Name of the KVCluster, in the same namespace. It must have `spec.access`. Changing it moves
                  the user with its tokens: the old cluster revokes them, and the connection Secret changes
                  once the new one accepts them.
                maxLength: 40
                minLength: 1
                pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                type: string
              grants:
                description: Permissions on buckets. Matching grants add up.
                items:
                  description: Permissions on a set of buckets.
                  properties:
                    bucket:
                      description: >-
                        A bucket name, or a prefix followed by `*`. Redis database n is the bucket
                        `redis-n`.
                      maxLength: 255
                      minLength: 1
                      pattern: ^[^*]*\*?$
                      type: string
                    may:
                      description: Any of `read`, `write` and `admin`, which allows changing the bucket's settings.
                      items:
                        description: A permission on a bucket.
                        enum:
                        - read
                        - write
                        - admin
                        type: string
                      maxItems: 3
                      minItems: 1
                      type: array
                  required:
                  - bucket
                  - may
                  type: object
                maxItems: 256
                type: array
              secretMetadata:
                default:
                  annotations: {}
                  labels: {}
                description: |-
                  Labels and annotations of the connection Secret, such as those of a tool that copies it to
                  other namespaces.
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
              secretName:
                description: >-
                  Name of the connection Secret. Defaults to the user's name followed by
                  `-kvasir`. Immutable.
                maxLength: 253
                minLength: 1
                pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                type: string
              token:
                default:
                  overlapSeconds: 86400
                  revision: 0
                description: Token rotation.
                properties:
                  overlapSeconds:
                    default: 86400
                    description: |-
                      Seconds for which a replaced token stays valid. Also applies to tokens replaced earlier.
                      With 0, a token is revoked at once, before its successor is ready.
                    format: int64
                    maximum: 31536000.0
                    minimum: 0.0
                    type: integer
                  revision:
                    default: 0
                    description: |-
                      Raising this number rotates the token. The connection Secret gets the new one once the nodes
                      accept it. Lowering it, as a rollback does, keeps the token.
                    format: int32
                    minimum: 0.0
                    type: integer
                type: object
              tokenFrom:
                description: |-
                  Take the token from an existing Secret instead of generating it. A new value there rotates
                  the token.
                properties:
                  key:
                    default: token
                    description: |-
                      Key of the value: a whole token, or a random password of 20 to 256 printable ASCII
                      characters without spaces or dots, which becomes the token `kv1.USER.PASSWORD`.
                    maxLength: 253
                    minLength: 1
                    type: string
                  secretName:
                    description: |-
                      Name of the Secret, in the same namespace. It needs the label `kvasir.dev/token-of` with the
                      user's name.
                    maxLength: 253
                    minLength: 1
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - secretName
                type: object
            required:
            - cluster
            - grants
            type: object
            x-kubernetes-validations:
            - message: "secretName cannot change: create another KVUser"
              rule: >-
                has(self.secretName) == has(oldSelf.secretName) && (!has(self.secretName) ||
                self.secretName == oldSelf.secretName)
            - message: "token.revision has no effect with tokenFrom: to rotate the token, change that Secret"
              rule: "!has(self.tokenFrom) || self.token.revision <= oldSelf.token.revision"
          status:
            default:
              observedGeneration: -1
            description: Observed state of the user.
            properties:
              clusterID:
                description: ID of the cluster for which the connection Secret was last ready.
                maxLength: 36
                type: string
              conditions:
                default: []
                description: |-
                  The condition `Ready`: the nodes enforce this spec, and the connection Secret is up to date.
                  `Stalled` appears if the spec must change, and `Hibernated` replaces `Ready` while a change
                  waits for a hibernated cluster.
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
              overlapEndsAt:
                description: Time at which the last replaced token is revoked.
                format: date-time
                type: string
              secretName:
                default: ""
                description: Name of the connection Secret.
                maxLength: 253
                type: string
              tokenHashes:
                default: []
                description: SHA-256 hashes of the tokens that the nodes are to accept.
                items:
                  maxLength: 71
                  type: string
                maxItems: 32
                type: array
            type: object
        required:
        - spec
        title: KVUser
        type: object
        x-kubernetes-validations:
        - message: "metadata.name must be at most 63 characters long: it is the user's name"
          rule: size(self.metadata.name) <= 63
        - message: "the names anonymous and admin are reserved: choose another name"
          rule: "!(self.metadata.name in ['anonymous', 'admin'])"
    served: true
    storage: true
    subresources:
      status: {}
