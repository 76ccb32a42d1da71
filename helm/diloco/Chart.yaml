apiVersion: v2
name: diloco
description: Operator for DecoupledDiLoCoJob, ensembles of learners that train one model and never wait for the absent.
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.30.0-0"
keywords: [machine-learning, pre-training, diloco, operator]
