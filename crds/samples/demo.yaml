# Four learners train a small language model on English text (Debian package dict-gcide) on one machine: `make demo`.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata:
  name: demo
spec:
  training:
    tokenBudget: 5000000
    seed: 1
    batchSequences: 4
    evaluationSeconds: 8
    model: {vocabSize: 256, width: 96, layers: 3, heads: 4, sequenceLength: 128}
    data:
      paths: [/usr/share/dictd/gcide.dict.dz]
      validationFraction: 0.01
      validationSequences: 64
    innerOptimizer: {learningRate: 0.006, warmupSteps: 50}
  sync:
    fragments: 8
    interval: 24
    overlap: 2
    warmup: {steps: 300, interval: 4}  # Shorter than by default, so that most of the demo runs without waiting.
    quorum: 1
    compression: int8
    heartbeatSeconds: 1
    timeoutSeconds: 5
  learners: {min: 2, max: 8, replicas: 4}
