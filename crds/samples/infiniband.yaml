# Learners of two nodes, connected by InfiniBand. Written from NVIDIA's documentation, and not tested on such a cluster.
#
# The cluster needs the RDMA shared device plugin of NVIDIA's Network Operator, and the chart needs podPolicy.capabilities={IPC_LOCK}.
# The image needs libibverbs and its providers, which NVIDIA's PyTorch containers have. See docs/network-reference.md. In the script's folder:
#
#     diloco submit infiniband.yaml --image IMAGE --data CLAIM -- torchrun train.py
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: infiniband}
spec:
  training: {tokenBudget: 200B}
  learners:
    pools:
    - name: h100
      replicas: 4
      podsPerLearner: 2        # With several fabrics, set gang.topologyKey to the label that tells them apart.
      template:
        spec:
          containers:
          - name: learner
            command: [torchrun, train.py]
            env:
            - {name: NCCL_NET, value: IB}      # NCCL fails instead of falling back to sockets.
            resources:                         # The plugin's configuration names the resource; `kubectl describe node` shows it.
              limits: {nvidia.com/gpu: "8", rdma/rdma_shared_device_a: "1"}
            securityContext:
              capabilities: {add: [IPC_LOCK]}
              runAsUser: 0                     # Only root keeps an added capability.
