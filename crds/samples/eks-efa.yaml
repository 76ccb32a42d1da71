# Learners of two p5.48xlarge nodes on EKS, connected by EFA. Written from AWS's documentation, and not tested on a cloud.
# An image for CUDA 13 needs NVIDIA's driver R580 or later on the nodes.
#
# The cluster needs the EFA device plugin, and the chart needs podPolicy.capabilities={IPC_LOCK}. The image needs libibverbs, libfabric
# and aws-ofi-nccl, which AWS's Deep Learning Containers have. See docs/network-reference.md. In the script's folder:
#
#     diloco submit eks-efa.yaml --image IMAGE --data CLAIM -- torchrun train.py
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: eks-efa}
spec:
  training: {tokenBudget: 200B}
  learners:
    pools:
    - name: p5
      replicas: 4
      podsPerLearner: 2
      gang: {topologyKey: topology.kubernetes.io/zone}   # EFA traffic stays within a zone.
      template:
        spec:
          nodeSelector: {node.kubernetes.io/instance-type: p5.48xlarge}
          containers:
          - name: learner
            command: [torchrun, train.py]
            env:
            - {name: NCCL_NET, value: AWS Libfabric}     # NCCL fails instead of falling back to sockets,
            - {name: FI_PROVIDER, value: efa}            # and so does libfabric.
            resources:
              limits: {nvidia.com/gpu: "8", vpc.amazonaws.com/efa: "32", hugepages-2Mi: 5120Mi, memory: 1500Gi}
            securityContext:
              capabilities: {add: [IPC_LOCK]}
              runAsUser: 0                               # Only root keeps an added capability.
