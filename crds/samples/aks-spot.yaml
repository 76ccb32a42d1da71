# Trains your PyTorch script on AKS, with one on-demand learner and four to twelve on spot GPUs. Not tested on a cloud.
# The default image needs NVIDIA's driver R580 or later on the nodes.
# Set the budget and the bucket, which must exist. Then, in the script's folder:
#
#     kubectl create secret generic bucket-keys --from-literal=RCLONE_AZUREBLOB_ACCOUNT=... --from-literal=RCLONE_AZUREBLOB_KEY=...
#     diloco submit aks-spot.yaml --data CLAIM -- torchrun train.py
#
# `diloco submit` sets the image, the code and the command of both pools, and --gpus changes the GPUs per learner. To use
# `kubectl apply` instead, add your own image and volumes, as in pytorch.yaml.
#
# The operator chooses the syncers' shards, memory and volumes for your model. Above 17 M parameters with AdamW, a replacement starts
# with fresh optimizer moments, even beside the on-demand learner. For billions of parameters, also request host memory for the
# learners. The job prefers one zone, because clouds can bill traffic between zones. See docs/capacity-planning.md.
#
# Azure gives about 30 s of notice, and the node often disappears without a drain. AKS taints every Spot node, which keeps the pool
# `steady` off them. Azure's guide to GPU node pools adds the taint sku=gpu, so both pools tolerate it.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: aks-spot}
spec:
  training: {tokenBudget: 2B}
  bucket:                      # Receives checkpoints and the final weights.
    url: az://my-container/runs
    secretName: bucket-keys
  learners:
    pools:
    - name: steady             # Keeps training, state= and the schedule when all spot nodes are preempted at once.
      replicas: 1
      template:
        spec:
          tolerations:
          - {key: sku, operator: Equal, value: gpu, effect: NoSchedule}
          containers:
          - name: learner
            command: [torchrun, train.py]
            resources:
              limits: {nvidia.com/gpu: "1"}
    - name: spot
      replicas: 4
      fallback: {pool: steady, max: 2}   # Without spot capacity, up to two of the four run on demand.
      scavenge: {max: 12}                # Grows while it gets nodes, also from an autoscaler. Remove it for a fixed size.
      template:
        spec:
          priorityClassName: diloco-scavenged
          terminationGracePeriodSeconds: 15
          nodeSelector: {kubernetes.azure.com/scalesetpriority: spot}
          tolerations:
          - {key: kubernetes.azure.com/scalesetpriority, operator: Equal, value: spot, effect: NoSchedule}
          - {key: sku, operator: Equal, value: gpu, effect: NoSchedule}
          containers:
          - name: learner
            command: [torchrun, train.py]
            resources:
              limits: {nvidia.com/gpu: "1"}
