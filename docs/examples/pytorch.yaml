# The job of by_hand.py. Model, data and optimizer are the program's own.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: pytorch}
spec:
  training: {tokenBudget: 1000000}
  learners: {replicas: 2, max: 8}
