# Trains your PyTorch script on GKE Standard, with one on-demand learner and four to twelve on spot GPUs. Not tested on a cloud.
# The default image needs NVIDIA's driver R580 or later: create the node pools with gpu-driver-version=latest.
# Set the budget and the bucket, which must exist. Then, in the script's folder:
#
#     kubectl create secret generic bucket-keys --from-file=RCLONE_GCS_SERVICE_ACCOUNT_CREDENTIALS=key.json
#     diloco submit gke-spot.yaml --data CLAIM -- torchrun train.py
#
# `diloco submit` sets the image, the code and the command of both pools, and --gpus changes the GPUs per learner. To use
# `kubectl apply` instead, add your own image and volumes, as in pytorch.yaml.
#
# The operator chooses the syncers' shards, memory and volumes for your model. Above 17 M parameters with AdamW, a replacement starts
# with fresh optimizer moments, even beside the on-demand learner. For billions of parameters, also request host memory for the
# learners. The job prefers one zone, because clouds can bill traffic between zones. See docs/capacity-planning.md.
#
# GKE shuts a Spot VM down 30 s after its notice, and gives ordinary pods 15 s of that. To choose a GPU type, add a label such as
# cloud.google.com/gke-accelerator: nvidia-l4 to the nodeSelector of both pools.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: gke-spot}
spec:
  training: {tokenBudget: 2B}
  bucket:                      # Receives checkpoints and the final weights.
    url: gs://my-bucket/runs
    secretName: bucket-keys
  learners:
    pools:
    - name: steady             # Keeps training, state= and the schedule when all spot nodes are preempted at once.
      replicas: 1
      template:
        spec:
          affinity:
            nodeAffinity:      # A Spot node pool has a taint only if it was created with one.
              requiredDuringSchedulingIgnoredDuringExecution:
                nodeSelectorTerms:
                - matchExpressions: [{key: cloud.google.com/gke-spot, operator: NotIn, values: ["true"]}]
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
          nodeSelector: {cloud.google.com/gke-spot: "true"}
          tolerations:
          - {key: cloud.google.com/gke-spot, operator: Equal, value: "true", effect: NoSchedule}
          containers:
          - name: learner
            command: [torchrun, train.py]
            resources:
              limits: {nvidia.com/gpu: "1"}
