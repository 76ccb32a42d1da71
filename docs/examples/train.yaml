# The job of the examples train.py, train_fsdp.py and train_trainer.py. Model, data and optimizer are the program's own.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: train}
spec:
  training: {tokenBudget: 1500000}
  learners: {replicas: 4, max: 8}
