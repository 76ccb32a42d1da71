# A model that one node cannot hold: each learner consists of two pods with eight GPUs each, and torchrun starts a process on every GPU.
# The operator sets torchrun's variables, and sizes the syncers for the model. If one pod fails, the learner's two pods are replaced,
# and the other learners keep training. The program is docs/examples/train_fsdp.py, and docs/pytorch-reference.md has the Dockerfile.
# The claim training-data must exist, and be mountable on several nodes. The pods of a learner need a fast network between them:
# see docs/network-reference.md. Download the trained model with `kubectl diloco export ddj/sharded --out weights`.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: sharded}
spec:
  training:
    tokenBudget: 200000000000
  learners:
    min: 2
    max: 8
    replicas: 4                # learners, so 8 pods
    pools:
    - name: h100
      replicas: 4
      podsPerLearner: 2
      gang:
        topologyKey: topology.kubernetes.io/zone    # both pods of a learner in one zone; your cluster may have a label for racks
      template:
        spec:
          containers:
          - name: learner
            image: registry.example.com/team/trainer:1
            command: [torchrun, /app/train_fsdp.py, /data/text.txt]
            resources:
              limits: {nvidia.com/gpu: "8", memory: 900Gi}
            volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
          - name: shm
            emptyDir: {medium: Memory, sizeLimit: 64Gi}
          tolerations:
          - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
