# Scavenges whole nodes whose GPUs are devices of Dynamic Resource Allocation (Kubernetes 1.34 or later).
# The operator reads the number of GPUs from the claim's template, which you create first:
#
#     apiVersion: resource.k8s.io/v1
#     kind: ResourceClaimTemplate
#     metadata: {name: eight-gpus}
#     spec:
#       spec:
#         devices:
#           requests:
#           - name: gpus
#             exactly: {deviceClassName: gpu.nvidia.com, count: 8}
#
# Then, in the script's folder: diloco submit resource-claim.yaml --data CLAIM -- torchrun train.py
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: resource-claim}
spec:
  training: {tokenBudget: 2B}
  learners:
    min: 0
    pools:
    - name: idle
      scavenge: {max: 8}
      template:
        spec:
          resourceClaims: [{name: gpus, resourceClaimTemplateName: eight-gpus}]
          containers:
          - name: learner
            command: [torchrun, train.py]
            resources:
              claims: [{name: gpus}]
