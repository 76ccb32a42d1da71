# The job of the example train_jax.py. Model, data and optimizer are the program's own.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: train-jax}
spec:
  training: {tokenBudget: 2000000}
  learners: {replicas: 4, max: 8}
