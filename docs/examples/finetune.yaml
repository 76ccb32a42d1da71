# The job of finetune.py.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: tuned}
spec:
  training: {tokenBudget: 1000000}      # of all learners together
  learners: {replicas: 2, max: 8}
