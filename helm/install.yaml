---
# Source: diloco/templates/priorityclass.yaml
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: diloco-scavenged
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
value: -10
preemptionPolicy: Never
globalDefault: false
description: Learners that use what is left over and give way to all else.
---
# Source: diloco/templates/namespace.yaml
apiVersion: v1
kind: Namespace
metadata:
  name: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
    pod-security.kubernetes.io/enforce: restricted
---
# Source: diloco/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: diloco-operator
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: diloco
      app.kubernetes.io/instance: diloco
      app.kubernetes.io/component: operator
  policyTypes: [Ingress, Egress]
  ingress:
  - ports:   # probes, and whoever reads metrics
    - {port: 8081, protocol: TCP}
    - {port: 8080, protocol: TCP}
  egress:
  - ports:   # the API server, wherever it is
    - {port: 443, protocol: TCP}
    - {port: 6443, protocol: TCP}
  - ports:   # DNS
    - {port: 53, protocol: UDP}
    - {port: 53, protocol: TCP}
  - to:      # jobs' syncers
    - namespaceSelector: {}
      podSelector: {matchLabels: {app.kubernetes.io/part-of: diloco, diloco.dev/role: syncer}}
    ports:
    - {port: 7000, protocol: TCP}
    - {port: 7001, protocol: TCP}
  - to:      # elastic learners' agents
    - namespaceSelector: {}
      podSelector: {matchLabels: {app.kubernetes.io/part-of: diloco, diloco.dev/role: learner}}
    ports:
    - {port: 7004, protocol: TCP}
---
# Source: diloco/templates/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: diloco-operator
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: diloco
      app.kubernetes.io/instance: diloco
      app.kubernetes.io/component: operator
---
# Source: diloco/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: diloco-operator
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
automountServiceAccountToken: false
---
# Source: diloco/templates/crd.yaml
# Made from the table of job fields by `make manifests`; do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: decoupleddilocojobs.diloco.dev
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  group: diloco.dev
  scope: Namespaced
  names:
    kind: DecoupledDiLoCoJob
    listKind: DecoupledDiLoCoJobList
    plural: decoupleddilocojobs
    singular: decoupleddilocojob
    shortNames: [ddj]
    categories: [all, diloco]
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
      scale:
        specReplicasPath: .spec.learners.replicas
        statusReplicasPath: .status.learners.running
        labelSelectorPath: .status.selector
    additionalPrinterColumns:
    - {name: Phase, type: string, jsonPath: .status.phase}
    - {name: Learners, type: integer, jsonPath: .status.learners.connected, description: Connected learners.}
    - {name: Quorum, type: string, jsonPath: .status.syncer.quorum, description: Present/required.}
    - {name: Step, type: integer, jsonPath: .status.syncer.step, description: Inner steps of the job.}
    - {name: Loss, type: string, jsonPath: .status.syncer.loss, description: 'Training loss, nats per token.'}
    - {name: Goodput, type: string, jsonPath: .status.syncer.goodput, description: Share of time spent training.}
    - {name: Merged, type: string, jsonPath: .status.syncer.mergedShare, description: Share of trained tokens that reached the model.}
    - {name: Desired, type: integer, jsonPath: .status.learners.desired, priority: 1}
    - {name: Outdated, type: integer, jsonPath: .status.learners.outdated, priority: 1}
    - {name: Restarts, type: integer, jsonPath: .status.learners.restarts, priority: 1}
    - {name: Message, type: string, jsonPath: .status.message, priority: 1}
    - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
    schema:
      openAPIV3Schema:
        type: object
        description: Learners that train one model, and the syncers that merge their outer gradients.
        x-kubernetes-validations:
        - rule: "self.metadata.name.size() <= 45 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')"
          message: "metadata.name: at most 45 of lower-case letters, digits and '-', a letter first"
        - rule: "has(self.spec.syncer.shards) == has(oldSelf.spec.syncer.shards) || (has(self.spec.syncer.shards) ? self.spec.syncer.shards : oldSelf.spec.syncer.shards) == (has(self.status) && has(self.status.syncer) && has(self.status.syncer.chosenShards) ? self.status.syncer.chosenShards : 1)"
          message: "spec.syncer.shards is fixed once the job exists; make a new job instead"
        - rule: "!has(self.spec.sync.fragments) || has(oldSelf.spec.sync.fragments) || self.spec.sync.fragments == (has(self.status) && has(self.status.syncer) && has(self.status.syncer.chosenFragments) ? self.status.syncer.chosenFragments : 0)"
          message: "spec.sync.fragments is fixed once the job exists; make a new job instead"
        required: [spec]
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            type: object
            description: "Desired state of the job."
            x-kubernetes-validations:
            - rule: "self.invitation != '' || (has(self.training) && has(self.training.tokenBudget))"
              message: "training.tokenBudget is required, unless the job has an invitation"
            - rule: "self.learners.min <= (has(self.learners.replicas) ? self.learners.replicas : (has(self.learners.pools) && self.learners.pools.size() > 0 ? self.learners.pools.map(p, p.replicas).sum() : 1)) || (oldSelf.hasValue() && has(self.learners.replicas) && has(self.learners.pools) && has(oldSelf.value().learners.replicas) && self.learners.replicas == oldSelf.value().learners.replicas && (!has(oldSelf.value().learners.pools) || self.learners.pools != oldSelf.value().learners.pools) && self.learners.min <= (has(self.learners.pools) && self.learners.pools.size() > 0 ? self.learners.pools.map(p, p.replicas).sum() : 1))"
              message: "learners.min must not exceed learners.replicas"
              optionalOldSelf: true
            - rule: "(has(self.learners.replicas) && (has(self.learners.max) ? self.learners.replicas <= self.learners.max : self.learners.replicas <= 16 || self.learners.replicas <= (has(self.learners.pools) ? self.learners.pools.map(p, (p.scavenge.max > p.replicas ? p.scavenge.max : p.replicas) + (p.fallback.max > 0 ? 1 : 0)).sum() : 0))) || ((!has(self.learners.replicas) || (oldSelf.hasValue() && has(self.learners.replicas) && has(self.learners.pools) && has(oldSelf.value().learners.replicas) && self.learners.replicas == oldSelf.value().learners.replicas && (!has(oldSelf.value().learners.pools) || self.learners.pools != oldSelf.value().learners.pools))) && (has(self.learners.pools) && self.learners.pools.size() > 0 ? self.learners.pools.map(p, p.replicas).sum() : 1) <= (has(self.learners.max) ? self.learners.max : 1024))"
              message: "learners.replicas must not exceed learners.max"
              optionalOldSelf: true
            - rule: "!has(self.learners.pools) || self.learners.pools.all(p, p.minPodsPerLearner == 0 || (p.minPodsPerLearner <= p.podsPerLearner && (p.podsPerLearner - p.minPodsPerLearner) % p.podsPerLearnerStep == 0))"
              message: "minPodsPerLearner must be podsPerLearner or below it by a multiple of podsPerLearnerStep"
            - rule: "!has(self.learners.pools) || self.learners.pools.all(p, p.fallback.max == 0 || (has(p.fallback.pool) && self.learners.pools.exists(q, q.name == p.fallback.pool && q.fallback.max == 0)))"
              message: "with fallback.max, fallback.pool must name another pool that has no fallback itself"
            - rule: "type(self.sync.quorum) != int || (has(self.learners.max) ? self.sync.quorum <= self.learners.max : self.sync.quorum <= 16 || self.sync.quorum <= (has(self.learners.pools) ? self.learners.pools.map(p, (p.scavenge.max > p.replicas ? p.scavenge.max : p.replicas) + (p.fallback.max > 0 ? 1 : 0)).sum() : 0))"
              message: "sync.quorum must not exceed learners.max"
            - rule: "type(self.sync.warmup.quorum) != int || (has(self.learners.max) ? self.sync.warmup.quorum <= self.learners.max : self.sync.warmup.quorum <= 16 || self.sync.warmup.quorum <= (has(self.learners.pools) ? self.learners.pools.map(p, (p.scavenge.max > p.replicas ? p.scavenge.max : p.replicas) + (p.fallback.max > 0 ? 1 : 0)).sum() : 0))"
              message: "sync.warmup.quorum must not exceed learners.max"
            - rule: "(has(self.sync.overlap) ? self.sync.overlap : 2) < (has(self.sync.interval) ? self.sync.interval : 24)"
              message: "sync.overlap must be below sync.interval"
            - rule: "self.sync.warmup.steps == 0 || self.sync.mode == 'synchronous' || self.sync.warmup.interval <= (has(self.sync.interval) ? self.sync.interval : 24)"
              message: "sync.warmup.interval must not exceed sync.interval (or set sync.warmup.steps: 0)"
            - rule: "self.sync.timeoutSeconds > 2.0 * self.sync.heartbeatSeconds"
              message: "sync.timeoutSeconds must be above twice sync.heartbeatSeconds, else one late heartbeat cuts a live connection"
            - rule: "!has(self.sync.apply) || self.sync.apply != 'rebase' || self.sync.applyAlpha == 0.0"
              message: "sync.apply: rebase and sync.applyAlpha exclude each other"
            - rule: "(self.sync.mode == 'decoupled' && self.sync.applyAlpha == 0.0 && (!has(self.sync.apply) || self.sync.apply == 'rebase')) || ((!has(self.sync.compression) || self.sync.compression != 'int2') && (!has(self.sync.broadcastCompression) || self.sync.broadcastCompression in ['none', 'bf16']))"
              message: "sync.compression: int2 and an integer sync.broadcastCompression need mode: decoupled and apply: rebase"
            - rule: "self.sync.trafficBudget == 0.0 || (self.sync.mode == 'decoupled' && self.sync.applyAlpha == 0.0 && (!has(self.sync.apply) || self.sync.apply == 'rebase'))"
              message: "sync.trafficBudget needs mode: decoupled and apply: rebase, where the interval can be tuned"
            - rule: "has(self.sync.interval) || (has(self.sync.interval) ? self.sync.interval : 24) == (has(oldSelf.sync.interval) ? oldSelf.sync.interval : 24)"
              message: "spec.sync.interval can be changed, but not removed"
            - rule: "(has(self.sync.overlap) ? self.sync.overlap : 2) == (has(oldSelf.sync.overlap) ? oldSelf.sync.overlap : 2)"
              message: "spec.sync.overlap is fixed once the job exists; make a new job instead"
            - rule: "(has(self.sync.apply) ? self.sync.apply : 'overwrite') == (has(oldSelf.sync.apply) ? oldSelf.sync.apply : 'overwrite')"
              message: "spec.sync.apply is fixed once the job exists; make a new job instead"
            - rule: "(has(self.sync.compression) ? self.sync.compression : 'int8') == (has(oldSelf.sync.compression) ? oldSelf.sync.compression : 'int8')"
              message: "spec.sync.compression is fixed once the job exists; make a new job instead"
            - rule: "(has(self.sync.broadcastCompression) ? self.sync.broadcastCompression : 'none') == (has(oldSelf.sync.broadcastCompression) ? oldSelf.sync.broadcastCompression : 'none')"
              message: "spec.sync.broadcastCompression is fixed once the job exists; make a new job instead"
            - rule: "!has(self.sync.outerOptimizer.type) || (has(oldSelf.sync.outerOptimizer.type) && self.sync.outerOptimizer.type == oldSelf.sync.outerOptimizer.type)"
              message: "spec.sync.outerOptimizer.type is fixed once the job exists; make a new job instead"
            - rule: "!has(self.sync.merge.method) || (has(oldSelf.sync.merge.method) && self.sync.merge.method == oldSelf.sync.merge.method)"
              message: "spec.sync.merge.method is fixed once the job exists; make a new job instead"
            - rule: "!has(self.sync.layout) || (has(oldSelf.sync.layout) && self.sync.layout == oldSelf.sync.layout)"
              message: "spec.sync.layout is fixed once the job exists; make a new job instead"
            - rule: "(has(self.syncer.shards) ? self.syncer.shards : 1) <= (has(self.sync.fragments) ? self.sync.fragments : 24)"
              message: "syncer.shards must not exceed sync.fragments"
            - rule: "self.syncer.port == 0 || self.syncer.port + (has(self.syncer.shards) ? self.syncer.shards : 1) <= 65536"
              message: "syncer.port + syncer.shards must not end beyond 65535"
            - rule: "self.bucket.url == '' || self.bucket.url.matches('^(s3|gs|az|rclone)://[A-Za-z0-9][-A-Za-z0-9._]*(/[^[:cntrl:]]*)?$')"
              message: "bucket.url must be s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or rclone://REMOTE/PATH"
            - rule: "!(self.syncer.expose.type in ['Ingress', 'Gateway']) || self.syncer.expose.host != ''"
              message: "syncer.expose.type Ingress and Gateway need syncer.expose.host"
            - rule: "self.syncer.expose.type != 'Gateway' || self.syncer.expose.gateway != ''"
              message: "syncer.expose.type Gateway needs syncer.expose.gateway"
            - rule: "self.invitation == '' || ((has(self.syncer.shards) ? self.syncer.shards : 1) == 1 && self.syncer.expose.type == 'None' && self.bucket.url == '')"
              message: "invitation excludes syncer.shards, syncer.expose and bucket.url: the inviting job has the syncers"
            properties:
              suspend:
                description: "Stops all processes and keeps the state; false resumes the job."
                type: boolean
                default: false
              ttlSecondsAfterFinished:
                description: "Seconds until a finished job is deleted; -1: never."
                type: integer
                format: int64
                minimum: -1
                maximum: 1000000000
                default: -1
              activeDeadlineSeconds:
                description: "Seconds after which a running job ends with result timeout; 0: never."
                type: integer
                format: int64
                minimum: 0
                maximum: 1000000000
                default: 0
              invitation:
                description: "Name of a Secret written by `diloco invite`. The pools then train the inviting job, whose settings replace sync and training, except for training.threads and any data paths and initial weights set here."
                type: string
                maxLength: 255
                default: ""
                x-kubernetes-validations:
                - rule: "self == oldSelf"
                  message: "fixed once the job exists; make a new job instead"
              training:
                type: object
                description: "The training budget, and settings of the built-in trainer."
                x-kubernetes-validations:
                - rule: "self.model.width % self.model.heads == 0"
                  message: "model.width must be a multiple of model.heads"
                - rule: "(self.model.width / self.model.heads) % 2 == 0"
                  message: "model.width / model.heads must be even (rotary positions)"
                - rule: "self.model.kvHeads == 0 || self.model.heads % self.model.kvHeads == 0"
                  message: "model.heads must be a multiple of model.kvHeads"
                - rule: "self.data.format != 'text' || self.model.vocabSize >= 256"
                  message: "model.vocabSize must be at least 256 for data of format text"
                - rule: "self.unit == 'tokens' || !has(self.data.paths) || self.data.paths.size() == 0"
                  message: "the built-in trainer counts tokens: remove unit, or data.paths if you use your own trainer"
                properties:
                  tokenBudget:
                    description: "Total tokens to train on, over all learners. The job succeeds when they are used up."
                    x-kubernetes-int-or-string: true
                    pattern: '^([1-9][0-9]{0,5}([.][0-9]{1,3})?|0[.][1-9][0-9]{0,2})[kKMBGT]$'
                    minimum: 1
                    maximum: 9.2e+18
                  unit:
                    description: "What tokenBudget and the job's progress count. samples: items such as images; needs a custom trainer."
                    type: string
                    enum:
                    - tokens
                    - samples
                    default: tokens
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  stage:
                    description: "The default outer step orthogonalizes only in pretraining. auto: inferred from the initial weights, and from how far they move."
                    type: string
                    enum:
                    - auto
                    - pretraining
                    - fine-tuning
                    default: auto
                  roundBudget:
                    description: "Rounds that a syncer merges before the job ends; 0: no limit."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 9.2e+18
                    default: 0
                  seed:
                    description: "Random seed for the initial weights and the data order."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 9.2e+18
                    default: 1
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  batchSequences:
                    description: "Batch size per learner, in sequences."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 65536
                    default: 8
                  threads:
                    description: "Threads per learner; 0: the machine's cores divided by its learners."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 256
                    default: 0
                  evaluationSeconds:
                    description: "Minimum seconds between evaluations of the merged model; 0: only at the end."
                    type: number
                    format: double
                    minimum: 0
                    maximum: 1000000
                    default: 5
                  model:
                    type: object
                    description: "Architecture and sizes of a decoder-only transformer."
                    default: {}
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                    properties:
                      vocabSize:
                        description: "Vocabulary size; 256 for bytes."
                        type: integer
                        format: int64
                        minimum: 2
                        maximum: 1048576
                        default: 256
                      width:
                        description: "Hidden size. Must be a multiple of heads."
                        type: integer
                        format: int64
                        minimum: 8
                        maximum: 65536
                        default: 128
                      layers:
                        description: "Number of transformer blocks."
                        type: integer
                        format: int64
                        minimum: 1
                        maximum: 512
                        default: 4
                      heads:
                        description: "Attention heads per block."
                        type: integer
                        format: int64
                        minimum: 1
                        maximum: 1024
                        default: 4
                      kvHeads:
                        description: "Key-value heads for grouped-query attention. Must divide heads; 0: equal to heads."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 1024
                        default: 0
                      ffnWidth:
                        description: "Feed-forward hidden size; 0: 8/3 of width, rounded up to a multiple of 32."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 1048576
                        default: 0
                      sequenceLength:
                        description: "Tokens per sequence."
                        type: integer
                        format: int64
                        minimum: 2
                        maximum: 1048576
                        default: 128
                      tiedEmbeddings:
                        description: "Input embedding and output head share one tensor."
                        type: boolean
                        default: true
                      ropeTheta:
                        description: "Base of the rotary position embedding."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[2-9][0-9]{0}(\.[0-9]+)?|1(\.[0-9]+)?)$'
                        - pattern: '^(1000000000(\.(0*))?|[0-9]{1,9}(\.[0-9]+)?)$'
                        minimum: 1
                        maximum: 1000000000
                        default: 10000
                      ropeScaling:
                        type: object
                        default: {}
                        properties:
                          factor:
                            description: "RoPE scaling factor for long contexts, as in Llama 3.1; 1: no scaling."
                            x-kubernetes-preserve-unknown-fields: true
                            pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                            maxProperties: 0
                            maxItems: 0
                            not: {enum: [true, false, {}, []]}
                            allOf:
                            - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[2-9][0-9]{0}(\.[0-9]+)?|1(\.[0-9]+)?)$'
                            - pattern: '^(10000(\.(0*))?|[0-9]{1,4}(\.[0-9]+)?)$'
                            minimum: 1
                            maximum: 10000
                            default: 1
                          lowFrequencyFactor:
                            description: "Frequencies with fewer periods than this in originalLength are fully scaled."
                            x-kubernetes-preserve-unknown-fields: true
                            pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                            maxProperties: 0
                            maxItems: 0
                            not: {enum: [true, false, {}, []]}
                            allOf:
                            - {minimum: 0, exclusiveMinimum: true}
                            - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[2-9][0-9]*))$'
                            - pattern: '^(10000(\.(0*))?|[0-9]{1,4}(\.[0-9]+)?)$'
                            minimum: 0.001
                            maximum: 10000
                            default: 1
                          highFrequencyFactor:
                            description: "Frequencies with more periods than this in originalLength are not scaled."
                            x-kubernetes-preserve-unknown-fields: true
                            pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                            maxProperties: 0
                            maxItems: 0
                            not: {enum: [true, false, {}, []]}
                            allOf:
                            - {minimum: 0, exclusiveMinimum: true}
                            - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[2-9][0-9]*))$'
                            - pattern: '^(10000(\.(0*))?|[0-9]{1,4}(\.[0-9]+)?)$'
                            minimum: 0.001
                            maximum: 10000
                            default: 4
                          originalLength:
                            description: "Context length that the model was pretrained with."
                            type: integer
                            format: int64
                            minimum: 1
                            maximum: 1073741824
                            default: 8192
                      normEpsilon:
                        description: "Epsilon of RMSNorm."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(000000000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[1-9][0-9]*|000000[1-9][0-9]*|0000000[1-9][0-9]*|00000000[1-9][0-9]*|000000000[1-9][0-9]*|0000000000[1-9][0-9]*|00000000000[2-9][0-9]*))$'
                        - pattern: '^(0(\.(10*|[0-0][0-9]*))?)$'
                        minimum: 1e-12
                        maximum: 0.1
                        default: 1e-05
                      initStd:
                        description: "Standard deviation of the initial weights."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[2-9][0-9]*))$'
                        - pattern: '^(1(\.(0*))?|[0-0][0-9]{0}(\.[0-9]+)?)$'
                        minimum: 1e-06
                        maximum: 1
                        default: 0.02
                  initialWeights:
                    description: "Initial weights of the built-in trainer: a safetensors file or a folder in Hugging Face layout, as a path (relative as in training.data.paths) or a bucket URL; empty: random weights."
                    type: string
                    maxLength: 1023
                    default: ""
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  data:
                    type: object
                    description: "Training and validation data of the built-in trainer."
                    default: {}
                    properties:
                      paths:
                        description: "Files, folders (recursive) and glob patterns, read in this order as one stream. Relative paths start at the manifest's folder (/data on Kubernetes)."
                        type: array
                        maxItems: 4096
                        x-kubernetes-list-type: atomic
                        items: {type: string, minLength: 1, maxLength: 255}
                      format:
                        description: "text; jsonl (one JSON object per line); uint16 or uint32 token IDs; bytes (raw); auto: detected from the content, then the file name. All but bytes may be compressed (gzip, dictzip, zstd, xz)."
                        type: string
                        enum:
                        - auto
                        - text
                        - jsonl
                        - bytes
                        - uint16
                        - uint32
                        default: auto
                      textField:
                        description: "JSONL field that holds the text."
                        type: string
                        maxLength: 63
                        default: "text"
                      revision:
                        description: "Increase it after changing the data on purpose, such as by appending files. Otherwise the job rejects data that differs from what it started with."
                        type: integer
                        format: int64
                        minimum: 1
                        maximum: 1073741824
                        default: 1
                      validationPaths:
                        description: "Validation data, given as in paths and excluded from training. Omitted: the end of the training data is held out."
                        type: array
                        maxItems: 4096
                        x-kubernetes-list-type: atomic
                        items: {type: string, minLength: 1, maxLength: 255}
                      validationFraction:
                        description: "Fraction at the end of the data that is held out for validation, unless validationPaths is set."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(0001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[2-9][0-9]*))$'
                        - pattern: '^(0(\.(50*|[0-4][0-9]*))?)$'
                        minimum: 0.0001
                        maximum: 0.5
                        default: 0.01
                      validationSequences:
                        description: "Sequences per evaluation."
                        type: integer
                        format: int64
                        minimum: 1
                        maximum: 65536
                        default: 64
                      leaseSequences:
                        description: "The most sequences leased to a learner at a time. A larger lease lets it train longer without the syncer; 0: enough for 128 steps. Leases shrink toward the end of the last passes over the data."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 1073741824
                        default: 0
                  innerOptimizer:
                    type: object
                    description: "Optimizer settings of the built-in trainer."
                    default: {}
                    properties:
                      type:
                        description: "muon: Muon for the hidden matrices and AdamW for the rest, with the same learning rate and weight decay."
                        type: string
                        enum:
                        - adamw
                        - muon
                        default: adamw
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      learningRate:
                        description: "Peak learning rate."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(000000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[1-9][0-9]*|000000[1-9][0-9]*|0000000[1-9][0-9]*|00000000[2-9][0-9]*))$'
                        - pattern: '^(10(\.(0*))?|[0-9]{1,1}(\.[0-9]+)?)$'
                        minimum: 1e-09
                        maximum: 10
                        default: 0.001
                      minLearningRateRatio:
                        description: "Final learning rate as a fraction of the peak."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(1(\.(0*))?|[0-0][0-9]{0}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 1
                        default: 0.1
                      warmupSteps:
                        description: "Steps of learning rate warm-up."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 16777216
                        default: 50
                      decaySteps:
                        description: "Step at which the learning rate decay ends; 0: the steps that tokenBudget gives each learner."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 1073741824
                        default: 0
                      beta1:
                        description: "The beta1 coefficient of AdamW, and the momentum of Muon. Local training benefits from a lower value than data-parallel training."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(0(\.(99990*|[0-8][0-9]*|9[0-8][0-9]*|9|99[0-8][0-9]*|99|999[0-8][0-9]*|999))?)$'
                        minimum: 0
                        maximum: 0.9999
                        default: 0.8
                      beta2:
                        description: "The beta2 coefficient of AdamW."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(0(\.(999990*|[0-8][0-9]*|9[0-8][0-9]*|9|99[0-8][0-9]*|99|999[0-8][0-9]*|999|9999[0-8][0-9]*|9999))?)$'
                        minimum: 0
                        maximum: 0.99999
                        default: 0.95
                      epsilon:
                        description: "Epsilon of AdamW."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(0000000000000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[1-9][0-9]*|000000[1-9][0-9]*|0000000[1-9][0-9]*|00000000[1-9][0-9]*|000000000[1-9][0-9]*|0000000000[1-9][0-9]*|00000000000[1-9][0-9]*|000000000000[1-9][0-9]*|0000000000000[1-9][0-9]*|00000000000000[1-9][0-9]*|000000000000000[2-9][0-9]*))$'
                        - pattern: '^(1(\.(0*))?|[0-0][0-9]{0}(\.[0-9]+)?)$'
                        minimum: 1e-16
                        maximum: 1
                        default: 1e-08
                      weightDecay:
                        description: "Weight decay for matrices and embeddings, but not for normalization weights."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(10(\.(0*))?|[0-9]{1,1}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 10
                        default: 0.1
                      clipNorm:
                        description: "Gradients are clipped to this L2 norm; 0: no clipping."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(1000000(\.(0*))?|[0-9]{1,6}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 1000000
                        default: 1
              sync:
                type: object
                description: "How learners synchronize the model."
                default: {}
                properties:
                  mode:
                    description: "decoupled: learners do not wait for merges, except during the sync warm-up. synchronous: all wait for each other, as in data-parallel training and DiLoCo."
                    type: string
                    enum:
                    - decoupled
                    - synchronous
                    default: decoupled
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  fragments:
                    description: "Number of fragments that the model is partitioned into. They are exchanged in turn. Omitted: 24, or fewer for a small model. On a cluster, the operator chooses more for a large model if that saves a syncer."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 512
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  layout:
                    description: "How tensors are assigned to fragments. Omitted: tensor for a small model, else balanced."
                    type: string
                    enum:
                    - balanced
                    - strided
                    - layer
                    - tensor
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  interval:
                    description: "Training steps between two exchanges of the same fragment. Omitted: 24, fewer with many learners in one zone, or as slow links require."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 1048576
                  trafficBudget:
                    description: "Gigabytes an hour of pushes and updates between zones or sites. The interval is lengthened to stay within it, even beyond sync.interval; 0: no limit."
                    type: number
                    format: double
                    minimum: 0
                    maximum: 1000000000
                    default: 0
                  overlap:
                    description: "Training steps that an exchange may take before its result is due. Omitted: 2 plus the measured delay."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 1048576
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  warmup:
                    type: object
                    description: "Sync warm-up: short intervals at the start of training, when learners diverge quickly."
                    default: {}
                    properties:
                      steps:
                        description: "Steps of sync warm-up; -1: 3/8 of the steps that tokenBudget gives each learner when the job starts, at most 1000; 0: none. The status also counts the stages that follow them."
                        type: integer
                        format: int64
                        minimum: -1
                        maximum: 16777216
                        default: -1
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      interval:
                        description: "Steps between full-model syncs during warm-up. Afterwards it doubles up to three times while below sync.interval, each stage lasting 2/9 of sync.warmup.steps."
                        type: integer
                        format: int64
                        minimum: 1
                        maximum: 1048576
                        default: 1
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      quorum:
                        description: "Quorum during warm-up; a percentage is of the connected learners."
                        x-kubernetes-int-or-string: true
                        pattern: '^([1-9][0-9]?|100)%$'
                        maxLength: 4
                        minimum: 1
                        maximum: 1024
                        default: "75%"
                      waitShare:
                        description: "Fraction of time that learners may wait for merges during warm-up. To stay within it, syncs are skipped or overlap training; 1: always wait."
                        type: number
                        format: double
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        minimum: 0.001
                        maximum: 1
                        default: 0.05
                  quorum:
                    description: "Number of learners whose outer gradients a round needs, or a percentage of learners.replicas."
                    x-kubernetes-int-or-string: true
                    pattern: '^([1-9][0-9]?|100)%$'
                    maxLength: 4
                    minimum: 1
                    maximum: 1024
                    default: 1
                  grace:
                    type: object
                    description: "How long a round that has its quorum waits for more learners."
                    default: {}
                    properties:
                      mode:
                        description: "How long a round waits for more pushes after reaching its quorum. adaptive: as long as no learner is delayed; fixed: maxSeconds; none: no wait."
                        type: string
                        enum:
                        - adaptive
                        - fixed
                        - none
                        default: adaptive
                      margin:
                        description: "Fraction of the available slack that the adaptive grace window uses."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(1(\.(0*))?|[0-0][0-9]{0}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 1
                        default: 1
                      maxSeconds:
                        description: "Maximum grace window in seconds; -1: the duration of sync.overlap if adaptive, 5 if fixed."
                        type: number
                        format: double
                        minimum: -1
                        maximum: 3600
                        default: -1
                  trust:
                    description: "known: pushes with absurd norms or NaN are rejected, and so are those of an invited site that keep opposing the others, unless you vouch for it. open: participants are untrusted; pushes have about equal weight, a majority decides which are merged, and learner 0, which should be yours, provides the initial weights. Use a sync.quorum of at least 3 and more than twice the expected number of malicious learners. full: like known, but every site counts as vouched for, so none is rejected for its direction or limited in its weight."
                    type: string
                    enum:
                    - known
                    - open
                    - full
                    default: known
                  merge:
                    type: object
                    description: "How the learners' outer gradients are merged."
                    default: {}
                    properties:
                      method:
                        description: "How outer gradients are merged. mean: weighted mean. rda (radial-directional averaging): averages norms and directions separately, so the update does not shrink when learners disagree. Omitted: mean with the default outer optimizer, else rda."
                        type: string
                        enum:
                        - mean
                        - rda
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      embedding:
                        description: "Merge method for embeddings and the output head; average is the weighted mean."
                        type: string
                        enum:
                        - average
                        - rda
                        default: average
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      weighting:
                        description: "Weight of an outer gradient. tokens: its tokens times its tokens per step; equal: uniform."
                        type: string
                        enum:
                        - tokens
                        - equal
                        default: tokens
                      stalenessDecay:
                        description: "The weight of a push that is k versions old is multiplied by exp(-k * stalenessDecay)."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(10(\.(0*))?|[0-9]{1,1}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 10
                        default: 0
                      stalenessMax:
                        description: "Pushes more than this many versions old are rejected as stale_base. Omitted: old pushes are scaled down instead; the limit is 8 for learners that overwrite."
                        type: integer
                        format: int64
                        minimum: 0
                        maximum: 1000
                      normLimit:
                        description: "Outer gradients above this multiple of the typical L2 norm are clipped, and rejected if that persists."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[2-9][0-9]{0}(\.[0-9]+)?|1(\.[0-9]+)?)$'
                        - pattern: '^(1000000000(\.(0*))?|[0-9]{1,9}(\.[0-9]+)?)$'
                        minimum: 1
                        maximum: 1000000000
                        default: 20
                  outerOptimizer:
                    type: object
                    description: "The optimizer that applies the merged outer gradient."
                    default: {}
                    properties:
                      type:
                        description: "Optimizer that applies the merged outer gradient. Omitted: a scheduled momentum, on orthogonalized outer gradients in pretraining; but sgd with merge.method rda, and where learners overwrite."
                        type: string
                        enum:
                        - nesterov
                        - sgd
                        - adamw
                        - lion
                        x-kubernetes-validations:
                        - rule: "self == oldSelf"
                          message: "fixed once the job exists; make a new job instead"
                      learningRate:
                        description: "Outer learning rate. Omitted: 1, or for nesterov 2 (1 - momentum) with rda and 3 (1 - momentum) with mean, at most 1."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[2-9][0-9]*))$'
                        - pattern: '^(10(\.(0*))?|[0-9]{1,1}(\.[0-9]+)?)$'
                        minimum: 1e-06
                        maximum: 10
                      momentum:
                        description: "Nesterov momentum, or the beta1 coefficient of AdamW and Lion."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(0(\.(99990*|[0-8][0-9]*|9[0-8][0-9]*|9|99[0-8][0-9]*|99|999[0-8][0-9]*|999))?)$'
                        minimum: 0
                        maximum: 0.9999
                        default: 0.9
                      beta2:
                        description: "The beta2 coefficient of AdamW and Lion."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(0(\.(999990*|[0-8][0-9]*|9[0-8][0-9]*|9|99[0-8][0-9]*|99|999[0-8][0-9]*|999|9999[0-8][0-9]*|9999))?)$'
                        minimum: 0
                        maximum: 0.99999
                        default: 0.95
                      epsilon:
                        description: "Epsilon of AdamW."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - {minimum: 0, exclusiveMinimum: true}
                        - pattern: '^([1-9][0-9]{1,}(\.[0-9]+)?|[1-9][0-9]{0}(\.[0-9]+)?|0\.(0000000000000001[0-9]*|[1-9][0-9]*|0[1-9][0-9]*|00[1-9][0-9]*|000[1-9][0-9]*|0000[1-9][0-9]*|00000[1-9][0-9]*|000000[1-9][0-9]*|0000000[1-9][0-9]*|00000000[1-9][0-9]*|000000000[1-9][0-9]*|0000000000[1-9][0-9]*|00000000000[1-9][0-9]*|000000000000[1-9][0-9]*|0000000000000[1-9][0-9]*|00000000000000[1-9][0-9]*|000000000000000[2-9][0-9]*))$'
                        - pattern: '^(1(\.(0*))?|[0-0][0-9]{0}(\.[0-9]+)?)$'
                        minimum: 1e-16
                        maximum: 1
                        default: 1e-08
                      weightDecay:
                        description: "Weight decay at each merge."
                        x-kubernetes-preserve-unknown-fields: true
                        pattern: '^(0|[1-9][0-9]{0,15})(\.[0-9]{1,16})?$'
                        maxProperties: 0
                        maxItems: 0
                        not: {enum: [true, false, {}, []]}
                        allOf:
                        - pattern: '^(10(\.(0*))?|[0-9]{1,1}(\.[0-9]+)?)$'
                        minimum: 0
                        maximum: 10
                        default: 0
                  compression:
                    description: "Quantization of outer gradients. Omitted: chosen for each learner, usually int4."
                    type: string
                    enum:
                    - none
                    - bf16
                    - int8
                    - int4
                    - int2
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  broadcastCompression:
                    description: "Codec of updates; the integer codecs send quantized differences. Omitted: chosen by the syncer, usually int4."
                    type: string
                    enum:
                    - none
                    - bf16
                    - int8
                    - int4
                    - int2
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  apply:
                    description: "What an update does with local progress since the last push. overwrite: discards it; rebase: keeps it. Omitted: rebase, but overwrite in synchronous mode or with applyAlpha. Overwriting turns tuning off."
                    type: string
                    enum:
                    - overwrite
                    - rebase
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  applyAlpha:
                    description: "Weight of the local parameters when they are mixed with an update, as in Streaming DiLoCo."
                    type: number
                    format: double
                    minimum: 0
                    maximum: 1
                    default: 0
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  heartbeatSeconds:
                    description: "Seconds between heartbeats, in both directions."
                    type: number
                    format: double
                    allOf:
                    - {minimum: 0, exclusiveMinimum: true}
                    minimum: 0.05
                    maximum: 20
                    default: 5
                  timeoutSeconds:
                    description: "Seconds of silence after which a connection is considered lost."
                    type: number
                    format: double
                    allOf:
                    - {minimum: 0, exclusiveMinimum: true}
                    minimum: 0.2
                    maximum: 3600
                    default: 15
                  joinTimeoutSeconds:
                    description: "Seconds that a joining learner waits for parameters without progress."
                    type: number
                    format: double
                    minimum: 1
                    maximum: 1000000
                    default: 1800
                  finishSeconds:
                    description: "Seconds that the last merges may go without progress at the end of the job."
                    type: number
                    format: double
                    allOf:
                    - {minimum: 0, exclusiveMinimum: true}
                    minimum: 0.1
                    maximum: 3600
                    default: 30
              syncer:
                type: object
                description: "The processes that hold and merge the fragments."
                default: {}
                properties:
                  shards:
                    description: "Number of syncers. The fragments are spread over them. If omitted on a cluster, the operator chooses it for the model."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 64
                    x-kubernetes-validations:
                    - rule: "self == oldSelf"
                      message: "fixed once the job exists; make a new job instead"
                  storage:
                    type: object
                    description: "The volume of each shard."
                    default: {}
                    properties:
                      size:
                        description: "Size of each syncer's volume. If omitted, it is chosen to fit the model."
                        type: string
                        maxLength: 31
                        pattern: '^[0-9]+(\.[0-9]+)?([kMGTPE]|[KMGTPE]i)?$'
                      storageClassName:
                        description: "Storage class of the volumes; empty: the cluster's default."
                        type: string
                        maxLength: 63
                        default: ""
                      allowEmpty:
                        description: "Lets a syncer start with an empty volume after its state was lost. Training continues from the weights of running learners, or from scratch if there are none."
                        type: boolean
                        default: false
                  failover:
                    description: "Whether the operator replaces a syncer whose node is lost with one on a new volume. Auto: it does."
                    type: string
                    enum:
                    - Auto
                    - Always
                    - Never
                    default: Auto
                  checkpointSeconds:
                    description: "Maximum seconds between automatic checkpoints; the first ones are a minute apart. Twelve are kept; 0: disabled."
                    type: number
                    format: double
                    minimum: 0
                    maximum: 1000000
                    default: 3600
                  keepPushes:
                    description: "Stores every merged outer gradient, so that `diloco replay --verify-only` can verify all merges. They are never deleted, so disk use grows with every round."
                    type: boolean
                    default: false
                  port:
                    description: "Port of shard 0 in a local run; further shards use consecutive ports. 0: any free ports."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 65535
                    default: 0
                  template:
                    description: "PodTemplateSpec that is merged into the syncers' pods."
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  expose:
                    type: object
                    description: "Publishes the job to invited learners outside the cluster."
                    default: {}
                    properties:
                      type:
                        description: "How invited learners reach the job from outside its cluster. ClusterIP creates only a Service, for your own route or tunnel."
                        type: string
                        enum:
                        - None
                        - LoadBalancer
                        - Ingress
                        - Gateway
                        - ClusterIP
                        default: None
                      host:
                        description: "Public host name, required for Ingress and Gateway; empty: the address of the Service."
                        type: string
                        maxLength: 255
                        default: ""
                      className:
                        description: "Ingress class or load balancer class; empty: the cluster's default."
                        type: string
                        maxLength: 255
                        default: ""
                      tlsSecretName:
                        description: "Secret with the certificate of the Ingress; empty: the controller's default certificate."
                        type: string
                        maxLength: 255
                        default: ""
                      gateway:
                        description: "Gateway with an HTTPS listener on port 443, as NAME or NAMESPACE/NAME."
                        type: string
                        maxLength: 255
                        default: ""
                      annotations:
                        description: "Annotations of the Service, and of its Ingress or HTTPRoute."
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
              bucket:
                type: object
                description: "Object storage for checkpoints and final weights."
                default: {}
                properties:
                  url:
                    description: "Where checkpoints and final weights are uploaded, in a folder named after the job: s3://BUCKET/PATH, gs://BUCKET/PATH, az://CONTAINER/PATH or rclone://REMOTE/PATH. A job without state restores from there."
                    type: string
                    maxLength: 1023
                    default: ""
                  endpoint:
                    description: "URL of an S3-compatible service, used for all s3:// URLs of the job; empty: Amazon S3."
                    type: string
                    maxLength: 255
                    default: ""
                  secretName:
                    description: "Secret whose keys become environment variables for rclone, such as AWS_ACCESS_KEY_ID; empty: the pod's workload identity. Local runs use their own environment."
                    type: string
                    maxLength: 255
                    default: ""
                  keep:
                    description: "Complete checkpoints kept in the bucket. With 5 or more, a long run also keeps older ones until it has 12."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 1000
                    default: 5
              evaluator:
                type: object
                default: {}
                properties:
                  command:
                    description: "A script that reports the merged model's validation loss. It runs in one pod, from the first pool's template."
                    type: array
                    maxItems: 4096
                    x-kubernetes-list-type: atomic
                    items: {type: string, minLength: 1, maxLength: 255}
                  resources:
                    description: "Requests, limits and claims of that script's container. Omitted: the learner's, with its GPU count lowered to one."
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
              learners:
                type: object
                description: "The processes that train."
                default: {}
                properties:
                  min:
                    description: "The job is reported as degraded when fewer learners are connected."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 1024
                    default: 1
                  max:
                    description: "Maximum number of learners. Omitted: 16, or what the pools ask for if that is more. If it is set, a new job's syncers are sized for that many."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 1024
                  replicas:
                    description: "Desired number of learners. Omitted: the sum over the pools, or 1."
                    type: integer
                    format: int64
                    minimum: 0
                    maximum: 1024
                  updateStrategy:
                    description: "How an edited template reaches running learners on Kubernetes. RollingUpdate: they are replaced a few at a time. OnDelete: only new pods get it. Auto: RollingUpdate."
                    type: string
                    enum:
                    - Auto
                    - RollingUpdate
                    - OnDelete
                    default: Auto
                  afterTrainingSeconds:
                    description: "The longest that a script may work after training, to save, evaluate or upload. Hang detection ends an idle one sooner. If the main learner's script is stopped, the job fails after its export."
                    type: integer
                    format: int64
                    minimum: 1
                    maximum: 604800
                    default: 10800
                  pools:
                    type: array
                    description: "Groups of learners that share a pod template, such as on-demand and spot."
                    maxItems: 16
                    x-kubernetes-list-type: map
                    x-kubernetes-list-map-keys: [name]
                    items:
                      type: object
                      properties:
                        name:
                          description: "Name of the pool, a DNS label."
                          type: string
                          maxLength: 63
                          pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                        replicas:
                          description: "Desired number of learners in the pool. The last pool gets the remainder of learners.replicas."
                          type: integer
                          format: int64
                          minimum: 0
                          maximum: 1024
                          default: 0
                        site:
                          description: "Location shown in the dashboard and the status. On Kubernetes it defaults to the node's zone."
                          type: string
                          maxLength: 63
                        podsPerLearner:
                          description: "Pods per learner on Kubernetes, for models that do not fit in one pod. They are created, replaced and deleted together."
                          type: integer
                          format: int64
                          minimum: 1
                          maximum: 1024
                          default: 1
                        minPodsPerLearner:
                          description: "Fewest pods with which a learner trains while capacity is short; 0: it waits for podsPerLearner."
                          type: integer
                          format: int64
                          minimum: 0
                          maximum: 1024
                          default: 0
                        podsPerLearnerStep:
                          description: "Number of pods by which a learner shrinks and grows."
                          type: integer
                          format: int64
                          minimum: 1
                          maximum: 1024
                          default: 1
                        scavenge:
                          type: object
                          description: "Extra learners that run while the cluster has spare capacity."
                          default: {}
                          properties:
                            max:
                              description: "Maximum size of the pool when it scales up onto spare capacity; 0: disabled."
                              type: integer
                              format: int64
                              minimum: 0
                              maximum: 1024
                              default: 0
                            pendingSeconds:
                              description: "Seconds after which a learner without a node counts as having none, unless an autoscaler has promised one. An extra learner is then removed."
                              type: integer
                              format: int64
                              minimum: 1
                              maximum: 86400
                              default: 120
                            cooldownSeconds:
                              description: "Seconds between scale-ups."
                              type: integer
                              format: int64
                              minimum: 1
                              maximum: 86400
                              default: 60
                        fallback:
                          type: object
                          description: "Where the pool's learners run while it has no capacity."
                          default: {}
                          properties:
                            pool:
                              description: "Name of the pool that runs this pool's replicas while they get no nodes."
                              type: string
                              maxLength: 63
                            max:
                              description: "Most learners that the fallback pool takes at a time; 0: disabled."
                              type: integer
                              format: int64
                              minimum: 0
                              maximum: 1024
                              default: 0
                        gang:
                          type: object
                          description: "Gang scheduling for learners with several pods."
                          default: {}
                          properties:
                            scheduler:
                              description: "Gang scheduler for the pods of a learner; none: pods are scheduled individually."
                              type: string
                              enum:
                              - none
                              - kubernetes
                              - volcano
                              - coscheduling
                              - kueue
                              default: none
                            queue:
                              description: "Name of the Volcano or Kueue queue."
                              type: string
                              maxLength: 63
                            topologyKey:
                              description: "Node label, such as topology.kubernetes.io/zone, whose value must be the same for all pods of a learner."
                              type: string
                              maxLength: 319
                            pendingSeconds:
                              description: "Seconds after which the pods of a partly scheduled learner are deleted, to be retried later, unless an autoscaler has promised their nodes."
                              type: integer
                              format: int64
                              minimum: 1
                              maximum: 86400
                              default: 300
                        template:
                          description: "PodTemplateSpec of the pool's learners."
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
          status:
            type: object
            description: Observed state, written by the operator.
            properties:
              phase:
                type: string
                enum: [Pending, Running, Suspending, Suspended, Finishing, Succeeded, Stopped, Failed]
              message: {type: string, description: 'Reason for the phase, e.g. WaitingForQuorum 0/1 learners.'}
              observedGeneration: {type: integer, format: int64}
              startTime: {type: string, format: date-time}
              completionTime: {type: string, format: date-time}
              selector: {type: string, description: 'Label selector of the learners, for the scale subresource.'}
              active: {type: integer, format: int64, description: 'Remaining pods; 0 once suspended.'}
              controllerState: {type: string, description: 'Lets a restarted operator continue. Internal format.'}
              learners:
                type: object
                properties:
                  desired: {type: integer, format: int64}
                  running: {type: integer, format: int64}
                  connected: {type: integer, format: int64}
                  pools:
                    type: array
                    maxItems: 16
                    x-kubernetes-list-type: map
                    x-kubernetes-list-map-keys: [name]
                    items:
                      type: object
                      properties:
                        name: {type: string}
                        desired: {type: integer, format: int64}
                        running: {type: integer, format: int64}
                        connected: {type: integer, format: int64}
                        scavenged: {type: integer, format: int64, description: 'Desired in excess of replicas.'}
                        pods: {type: integer, format: int64, description: Pods of the running learners.}
                        shrunk: {type: integer, format: int64, description: Running below podsPerLearner.}
                        fallback: {type: integer, format: int64, description: Replicas in the fallback pool.}
                        message: {type: string, description: Why the pool lacks nodes.}
                      required: [name]
                  outdated: {type: integer, format: int64, description: Learners that an edit has yet to replace.}
                  restarts: {type: integer, format: int64, description: Restarts after failures and disruptions.}
                  lastEnd: {type: string, description: When and why a learner last ended unexpectedly.}
                  remote: {type: integer, format: int64, description: Connected by invitation.}
                  lostSeconds: {type: integer, format: int64, description: Training of learners that ended while a syncer was away.}
              sites:
                type: array
                x-kubernetes-list-type: atomic
                items:
                  type: object
                  properties:
                    name: {type: string}
                    connected: {type: integer, format: int64}
                    upBytesPerSecond: {type: integer, format: int64}
                    bytesIn: {type: integer, format: int64}
                    bytesOut: {type: integer, format: int64}
                    mergedShare: {type: string}
              syncer:
                type: object
                properties:
                  readyShards: {type: integer, format: int64}
                  sizing: {type: boolean, description: The syncers may still be replaced by larger ones.}
                  chosenShards: {type: integer, format: int64, description: Chosen by the operator.}
                  chosenFragments: {type: integer, format: int64, description: Chosen by the operator.}
                  started: {type: boolean, description: A syncer has run and may hold weights.}
                  url: {type: string, description: Where invited learners connect.}
                  round: {type: integer, format: int64, description: Rounds merged.}
                  step: {type: integer, format: int64,
                         description: Inner steps of the job or of its furthest learner if that is more.}
                  tokens: {type: integer, format: int64, description: Trained by all learners.}
                  loss: {type: string}
                  validationLoss: {type: string}
                  goodput: {type: string}
                  audit: {type: string, description: What the run has trained on.}
                  auditWarnings: {type: array, items: {type: string}}
                  mergedShare: {type: string}
                  billedBytesPerHour: {type: integer, format: int64, description: Traffic of all shards that crosses zones or sites.}
                  quorum: {type: string, description: Present/required.}
              outcome:
                type: object
                description: How the job stands or has ended, and why. Every view shows this record.
                properties:
                  phase: {type: string}
                  atRest: {type: boolean, description: The job is over or suspended.}
                  failed: {type: boolean}
                  degraded: {type: boolean}
                  reason: {type: string}
                  message: {type: string}
                  error: {type: string, description: The end of a process that is the cause.}
                  output: {type: string, description: What that process printed last.}
                  restarts: {type: integer, format: int64}
                  audit: {type: string}
                  warnings:
                    type: array
                    items:
                      type: object
                      properties:
                        text: {type: string}
                        site: {type: string, description: The invited site that wrote the text.}
                        time: {type: integer, format: int64, description: Seconds since 1970.}
                        audit: {type: boolean}
                  lost:
                    type: array
                    description: The latest unplanned ends of learners.
                    items:
                      type: object
                      properties:
                        learner: {type: integer, format: int64}
                        time: {type: integer, format: int64, description: Seconds since 1970.}
                        node: {type: string}
                        cause: {type: string}
                  gpuHours:
                    type: object
                    description: The GPU hours that the job has held, and what they went into.
                    properties:
                      pools:
                        type: array
                        items:
                          type: object
                          properties:
                            pool: {type: string}
                            held: {type: number}
                            training: {type: number}
                            starting: {type: number}
                            lost: {type: number}
                            tokens: {type: number}
                      countedUntil: {type: number, description: Seconds since 1970.}
                      hasTokens: {type: boolean}
                      tokensMerged: {type: number}
                      tokensLost: {type: number}
              conditions:
                type: array
                description: Ready, Progressing, Degraded, Suspended, Succeeded, Failed.
                maxItems: 16
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  properties:
                    type: {type: string, maxLength: 316}
                    status: {type: string, enum: ['True', 'False', Unknown]}
                    reason: {type: string, minLength: 1, maxLength: 1024}
                    message: {type: string, maxLength: 32768}
                    lastTransitionTime: {type: string, format: date-time}
                    observedGeneration: {type: integer, format: int64, minimum: 0}
                  required: [type, status, reason, message, lastTransitionTime]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: diloco-operator-jobs
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
rules:
  - apiGroups: [diloco.dev]
    resources: [decoupleddilocojobs]
    verbs: [list, watch, patch, delete]
  - apiGroups: [diloco.dev]
    resources: [decoupleddilocojobs/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [services, configmaps]
    verbs: [list, watch, create, patch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [apps]
    resources: [statefulsets]   # A new job's first one is deleted if its model needs more shards or larger volumes.
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [create, patch]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [create, patch]
  - apiGroups: [""]
    resources: [events]   # What node autoscalers and the kubelet say about pods that do not run yet.
    verbs: [list, watch]
  - apiGroups: [resource.k8s.io]
    resources: [resourceclaimtemplates]   # To count a learner's GPUs, and to give an evaluator one.
    verbs: [list, watch, create, patch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: diloco-operator-nodes
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
rules:
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list, watch]
# The scheduler preempts nothing for devices of Dynamic Resource Allocation, so the operator has to see who waits for them.
- apiGroups: [resource.k8s.io]
  resources: [deviceclasses, resourceslices, resourceclaims]
  verbs: [list, watch]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, watch]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: diloco-operator-edit
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
- apiGroups: [diloco.dev]
  resources: [decoupleddilocojobs, decoupleddilocojobs/scale]
  verbs: [get, list, watch, create, patch, update, delete, deletecollection]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: diloco-operator-view
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
- apiGroups: [diloco.dev]
  resources: [decoupleddilocojobs, decoupleddilocojobs/status, decoupleddilocojobs/scale]
  verbs: [get, list, watch]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: diloco-operator-jobs
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: diloco-operator-jobs}
subjects:
-
  kind: ServiceAccount
  name: diloco-operator
  namespace: diloco-system
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: diloco-operator-nodes
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: diloco-operator-nodes}
subjects:
-
  kind: ServiceAccount
  name: diloco-operator
  namespace: diloco-system
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: diloco-operator-lease
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [diloco-operator]
  verbs: [get, update, patch]
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [""]
  resources: [secrets]
  resourceNames: [diloco-operator-key]   # From which the tokens of jobs are made.
  verbs: [get]
---
# Source: diloco/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: diloco-operator-lease
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: diloco-operator-lease}
subjects:
-
  kind: ServiceAccount
  name: diloco-operator
  namespace: diloco-system
---
# Source: diloco/templates/metrics.yaml
apiVersion: v1
kind: Service
metadata:
  name: diloco-operator-metrics
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  selector:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
  ports:
  - {name: metrics, port: 8080, targetPort: metrics, protocol: TCP}
---
# Source: diloco/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: diloco-operator
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: diloco
      app.kubernetes.io/instance: diloco
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: diloco
        app.kubernetes.io/instance: diloco
        app.kubernetes.io/component: operator
        app.kubernetes.io/version: "0.9.0"
        app.kubernetes.io/part-of: diloco
      annotations:
        kubectl.kubernetes.io/default-container: operator
    spec:
      serviceAccountName: diloco-operator
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: operator
        image: diloco-operator:0.9.0
        imagePullPolicy: IfNotPresent
        args:
        - --leader-elect
        - --lease-namespace=diloco-system
        - --lease-name=diloco-operator
        - --metrics-listen=:8080
        - --health-listen=:8081
        - --syncer-image=diloco-syncer:0.9.0
        - --worker-image=diloco-worker:0.9.0
        - --image-pull-policy=IfNotPresent
        - --syncer-memory-max=32Gi
        - --syncer-cpu-max=2
        - --syncer-storage-max=500Gi
        - --scavenge-priority-class=diloco-scavenged
        - --qps=50
        - --burst=100
        - --log-level=info
        - --status-via=direct
        ports:
        - {name: metrics, containerPort: 8080, protocol: TCP}
        - {name: health, containerPort: 8081, protocol: TCP}
        startupProbe:
          httpGet: {path: /healthz, port: health}
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet: {path: /healthz, port: health}
          periodSeconds: 10
          timeoutSeconds: 5
        readinessProbe:
          httpGet: {path: /readyz, port: health}
          periodSeconds: 5
          timeoutSeconds: 5
        resources:
          limits:
            memory: 512Mi
          requests:
            cpu: 20m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
      nodeSelector:
        kubernetes.io/os: linux
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: diloco
            app.kubernetes.io/instance: diloco
            app.kubernetes.io/component: operator
---
# Source: diloco/templates/state.yaml
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata:
  name: diloco-operator
  namespace: diloco-system
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
---
# Source: diloco/templates/podpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: diloco-operator-objects
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: ["", apps, policy, networking.k8s.io, gateway.networking.k8s.io, resource.k8s.io]
      apiVersions: ["*"]
      resources: [resourceclaimtemplates, pods, services, configmaps, persistentvolumeclaims, secrets, statefulsets, poddisruptionbudgets, networkpolicies, ingresses, httproutes]
      operations: [CREATE, UPDATE, DELETE]
  matchConditions:
  - {name: operator, expression: "request.userInfo.username == 'system:serviceaccount:diloco-system:diloco-operator'"}
  # The key that tokens are made from is the operator's own.
  - {name: not-its-key, expression: "!(request.resource.resource == 'secrets' && request.namespace == 'diloco-system' && object.metadata.name == 'diloco-operator-key' && object.type == 'Opaque')"}
  validations:
  - expression: "!(request.namespace in ['kube-system', 'kube-public', 'kube-node-lease'])"
    messageExpression: "'the operator may not touch anything in namespace ' + request.namespace"
    reason: Forbidden
  - expression: "object == null || 'diloco.dev/job' in object.metadata.?labels.orValue({})"
    message: the operator may only make what belongs to a job
    reason: Forbidden
  - expression: "oldObject == null || 'diloco.dev/job' in oldObject.metadata.?labels.orValue({})"
    message: the operator may only change and delete what belongs to a job
    reason: Forbidden
  # The claims that a failover leaves behind are deleted in time. The claims with results must stay.
  - expression: "object != null || request.resource.resource != 'persistentvolumeclaims' || oldObject.metadata.?labels['diloco.dev/role'].orValue('') == 'syncer'"
    message: the operator may only delete the claims of syncers
    reason: Forbidden
  # What belongs to a job goes with it. Results stay; what a StatefulSet has made goes with that, and a pod's Secret with the pod.
  - expression: "object == null || request.resource.resource == 'persistentvolumeclaims' || object.metadata.?ownerReferences.orValue([]).exists(o, o.kind in ['DecoupledDiLoCoJob', 'StatefulSet', 'Pod'])"
    message: the operator may only make what a job owns
    reason: Forbidden
  # The cluster writes the token of any account into a Secret of another type, and a pod could then mount it.
  - expression: "request.resource.resource != 'secrets' || object == null || object.type == 'Opaque'"
    message: the operator may only make Secrets of type Opaque
    reason: Forbidden
  # A Service with addresses from outside takes over what is sent there, and a selector without a job reaches other pods.
  - expression: "request.resource.resource != 'services' || object == null || ((object.spec.?clusterIP.orValue('') == 'None') && !has(object.spec.externalIPs) && 'diloco.dev/job' in object.spec.?selector.orValue({}))"
    message: the operator may only make Services without an address or of exposeTypes, for pods of jobs
    reason: Forbidden
  - expression: "request.resource.resource != 'networkpolicies' || object == null || 'diloco.dev/job' in object.spec.?podSelector.?matchLabels.orValue({})"
    message: the operator may only make network policies for pods of jobs
    reason: Forbidden
  - expression: "request.resource.resource != 'poddisruptionbudgets' || object == null || 'diloco.dev/job' in object.spec.?selector.?matchLabels.orValue({})"
    message: the operator may only make disruption budgets for pods of jobs
    reason: Forbidden
---
# Source: diloco/templates/podpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: diloco-operator-pods
  annotations:
    # `diloco check --cluster` reads this.
    diloco.dev/service-accounts: "[]"
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [CREATE, UPDATE]}
    - {apiGroups: [apps], apiVersions: ["*"], resources: [statefulsets], operations: [CREATE, UPDATE]}
  matchConditions:
  - {name: operator, expression: "request.userInfo.username == 'system:serviceaccount:diloco-system:diloco-operator'"}
  variables:
  - {name: spec, expression: "request.resource.resource == 'pods' ? object.spec : object.spec.template.spec"}
  - {name: annotations, expression: "(request.resource.resource == 'pods' ? object : object.spec.template).?metadata.?annotations.orValue({})"}
  - {name: containers, expression: "variables.spec.containers + variables.spec.?initContainers.orValue([])"}
  - {name: security, expression: "variables.containers.filter(c, has(c.securityContext)).map(c, c.securityContext)"}
  # What can be said for the pod as a whole, too.
  - {name: confinement, expression: "variables.security.map(s, dyn(s)) + (has(variables.spec.securityContext) ? [dyn(variables.spec.securityContext)] : [])"}
  validations:
  - expression: "!variables.spec.?hostNetwork.orValue(false) && !variables.spec.?hostPID.orValue(false) && !variables.spec.?hostIPC.orValue(false)"
    message: "a job's pods may not use the node's network or processes (hostNetwork, hostPID, hostIPC)"
  - expression: "variables.spec.?volumes.orValue([]).all(v, !has(v.hostPath))"
    message: "a job's pods may not mount folders of the node (hostPath)"
  # The node mounts the others with its own rights: disks and shares that the namespace was never given.
  - expression: "variables.spec.?volumes.orValue([]).all(v, has(v.hostPath) || has(v.configMap) || has(v.csi) || has(v.downwardAPI) || has(v.emptyDir) || has(v.ephemeral) || has(v.image) || has(v.persistentVolumeClaim) || has(v.projected) || has(v.secret))"
    message: "a job's pods may only mount volumes of the kinds configMap, csi, downwardAPI, emptyDir, ephemeral, image, persistentVolumeClaim, projected, secret (podPolicy.volumes)"
  - expression: "variables.containers.all(c, c.?ports.orValue([]).all(p, p.?hostPort.orValue(0) == 0))"
    message: "a job's pods may not listen on the node (hostPort)"
  - expression: "variables.security.all(s, !s.?privileged.orValue(false) && !s.?allowPrivilegeEscalation.orValue(false) && s.?procMount.orValue('Default') == 'Default')"
    message: "a job's containers may not be privileged, nor gain privileges (privileged, allowPrivilegeEscalation, procMount)"
  - expression: "variables.confinement.all(s, s.?seccompProfile.?type.orValue('') != 'Unconfined' && s.?appArmorProfile.?type.orValue('') != 'Unconfined' && !s.?windowsOptions.?hostProcess.orValue(false))"
    message: "a job's containers may not run unconfined (seccompProfile, appArmorProfile, hostProcess)"
  # The API server turns the AppArmor annotation into the field only in a pod, and a StatefulSet's pods are not the operator's requests.
  # Kubelets before 1.27 read the seccomp annotations.
  - expression: "variables.annotations.all(key, !key.matches('^(container[.]apparmor[.]security[.]beta|(container[.])?seccomp[.]security[.]alpha)[.]kubernetes[.]io/') || variables.annotations[key] != 'unconfined')"
    message: "a job's containers may not run unconfined (AppArmor and seccomp annotations)"
  # The device injectors of NRI and GKE, and CRI-O, hand out what these name.
  - expression: "variables.annotations.all(key, !key.matches('^((cdi-devices|devices|mounts)[.](nri[.]io|noderesource[.]dev|gke[.]io)/|io[.]kubernetes[.]cri-o[.]Devices)'))"
    message: "a job's pods may not ask for devices or folders of the node in annotations"
  - expression: "variables.confinement.all(s, s.?seLinuxOptions.?user.orValue('') == '' && s.?seLinuxOptions.?role.orValue('') == '' && s.?seLinuxOptions.?type.orValue('') in ['', 'container_t', 'container_init_t', 'container_kvm_t', 'container_engine_t'])"
    message: "a job's containers may not choose their SELinux user and role, nor a type but those for containers (seLinuxOptions)"
  # The kubelet asks, from the node.
  - expression: "variables.containers.all(c, [?c.?livenessProbe, ?c.?readinessProbe, ?c.?startupProbe, ?c.?lifecycle.?postStart, ?c.?lifecycle.?preStop].all(h, h.?httpGet.?host.orValue('') == '' && h.?tcpSocket.?host.orValue('') == ''))"
    message: "probes and hooks of a job's containers may not name another host"
  - expression: "variables.security.all(s, s.?capabilities.?add.orValue([]).all(c, c in ['NET_BIND_SERVICE']))"
    message: "a job's containers may add no capabilities but NET_BIND_SERVICE (podPolicy.capabilities)"
  - expression: "variables.spec.?serviceAccountName.orValue('default') in ['default']"
    messageExpression: "'a job may not use service account ' + variables.spec.serviceAccountName + ' (podPolicy.serviceAccounts)'"
  # Who may make jobs beside the operator would get its rights, and every other job's secret.
  - expression: "request.namespace != 'diloco-system' || (variables.spec.?volumes.orValue([]).all(v, !v.?secret.?secretName.orValue('').matches('^diloco-operator-key$') && !v.?csi.?nodePublishSecretRef.?name.orValue('').matches('^diloco-operator-key$') && v.?projected.?sources.orValue([]).all(s, !s.?secret.?name.orValue('').matches('^diloco-operator-key$'))) && variables.containers.all(c, c.?env.orValue([]).all(e, !e.?valueFrom.?secretKeyRef.?name.orValue('').matches('^diloco-operator-key$')) && c.?envFrom.orValue([]).all(e, !e.?secretRef.?name.orValue('').matches('^diloco-operator-key$'))))"
    message: "a job may not use the operator's Secrets"
  - expression: "request.namespace != 'diloco-system' || variables.spec.?serviceAccountName.orValue('default') != 'diloco-operator'"
    message: "a job may not use the operator's service account"
  # A failover changes the owner of running syncers. The API server keeps a pod's nodeName from changing.
  - expression: "variables.spec.?nodeName.orValue('') == '' || (request.resource.resource == 'pods' && request.operation == 'UPDATE')"
    message: "a job's pods are placed by a scheduler (nodeName)"
  - expression: "variables.spec.?tolerations.orValue([]).all(t, t.?key.orValue('') != '' && !t.key.startsWith('node-role.kubernetes.io/'))"
    message: "a job's pods may not tolerate every taint, nor those of control planes"
  - expression: "!variables.spec.?priorityClassName.orValue('').startsWith('system-')"
    message: "a job's pods may not have a priority of the system (priorityClassName)"
---
# Source: diloco/templates/podpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: diloco-operator-objects
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  policyName: diloco-operator-objects
  validationActions: [Deny]
---
# Source: diloco/templates/podpolicy.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: diloco-operator-pods
  labels:
    app.kubernetes.io/name: diloco
    app.kubernetes.io/instance: diloco
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/part-of: diloco
spec:
  policyName: diloco-operator-pods
  validationActions: [Deny]
