# JAX learners on GKE, each on a TPU v6e slice of four hosts with four chips each. NOT RUN: no TPU has been available.
# Every slice is a node pool of its own. The operator sets TPU_WORKER_ID and TPU_WORKER_HOSTNAMES, which GKE injects only
# into indexed Jobs, and what diloco.jax.initialize() reads. The program is docs/examples/train_jax.py, with a batch size
# that 16 chips divide.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: gke-tpu}
spec:
  training: {tokenBudget: 2000000000}
  learners:
    replicas: 2
    pools:
    - name: v6e
      replicas: 2
      podsPerLearner: 4        # the hosts of a 4x4 slice
      gang:
        topologyKey: cloud.google.com/gke-nodepool
      template:
        spec:
          nodeSelector:
            cloud.google.com/gke-tpu-accelerator: tpu-v6e-slice
            cloud.google.com/gke-tpu-topology: 4x4
          affinity:
            podAntiAffinity:   # Two learners that each took a part of a slice could never start. Needs Kubernetes 1.31.
              requiredDuringSchedulingIgnoredDuringExecution:
              - topologyKey: cloud.google.com/gke-nodepool
                labelSelector:
                  matchLabels: {diloco.dev/job: gke-tpu, diloco.dev/role: learner}
                mismatchLabelKeys: [diloco.dev/learner-id]
          containers:
          - name: learner
            image: registry.example.com/team/jax-trainer:1    # with jax[tpu] and this package, as a user other than root
            command: [python3, /app/train_jax.py, /data/text.txt]
            resources:
              limits: {google.com/tpu: "4"}                   # always all chips of a host
            volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
