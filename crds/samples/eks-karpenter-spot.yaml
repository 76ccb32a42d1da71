# Trains your PyTorch script on EKS with Karpenter, with one on-demand learner and four to twelve on spot GPUs. Not tested on a cloud.
# The default image needs NVIDIA's driver R580 or later on the nodes.
# Set the budget and the bucket, which must exist. Then, in the script's folder:
#
#     kubectl create secret generic bucket-keys --from-literal=AWS_REGION=... \
#       --from-literal=AWS_ACCESS_KEY_ID=... --from-literal=AWS_SECRET_ACCESS_KEY=...
#     diloco submit eks-karpenter-spot.yaml --data CLAIM -- torchrun train.py
#
# `diloco submit` sets the image, the code and the command of both pools, and --gpus changes the GPUs per learner. To use
# `kubectl apply` instead, add your own image and volumes, as in pytorch.yaml.
#
# The operator chooses the syncers' shards, memory and volumes for your model. Above 17 M parameters with AdamW, a replacement starts
# with fresh optimizer moments, even beside the on-demand learner. For billions of parameters, also request host memory for the
# learners. The job prefers one zone, because clouds can bill traffic between zones. See docs/capacity-planning.md.
#
# New EKS clusters have no default storage class. Install the EBS CSI driver, and mark a class as the default or name it in
# syncer.storage.storageClassName. It need not allow expansion.
#
# EC2 gives 120 s of notice, and Karpenter then drains the node. The toleration matters only if your NodePool taints its spot nodes.
# With managed node groups, use the label eks.amazonaws.com/capacityType and the value SPOT in both pools.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: eks-karpenter-spot}
spec:
  training: {tokenBudget: 2B}
  bucket:                      # Receives checkpoints and the final weights.
    url: s3://my-bucket/runs
    secretName: bucket-keys
  learners:
    pools:
    - name: steady             # Keeps training, state= and the schedule when all spot nodes are preempted at once.
      replicas: 1
      template:
        spec:
          affinity:
            nodeAffinity:      # Karpenter prefers spot to on-demand nodes if a NodePool allows both.
              requiredDuringSchedulingIgnoredDuringExecution:
                nodeSelectorTerms:
                - matchExpressions: [{key: karpenter.sh/capacity-type, operator: NotIn, values: [spot]}]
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
          terminationGracePeriodSeconds: 60
          nodeSelector: {karpenter.sh/capacity-type: spot}
          tolerations:
          - {key: karpenter.sh/capacity-type, operator: Equal, value: spot, effect: NoSchedule}
          containers:
          - name: learner
            command: [torchrun, train.py]
            resources:
              limits: {nvidia.com/gpu: "1"}
