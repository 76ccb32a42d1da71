# Your own trainer in your own image: a PyTorch program that joins through libdiloco (docs/examples/by_hand.py). The operator adds to each
# container named "learner" the environment DILOCO_JOB, DILOCO_ENDPOINTS, DILOCO_TOKEN_FILE, DILOCO_LEARNER and DILOCO_UID; image,
# command, resources and volumes are yours. training.model and training.data are not used then; the token budget is.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: pytorch}
spec:
  activeDeadlineSeconds: 604800
  training:
    tokenBudget: 20000000000
  sync:
    fragments: 24
    interval: 48
    overlap: 4
    quorum: 2
    joinTimeoutSeconds: 3600
  syncer:
    shards: 2
    storage: {size: 100Gi, storageClassName: ssd}
    template:
      spec:
        containers:
        - name: syncer
          resources:
            requests: {cpu: "4", memory: 16Gi}
  learners:
    min: 2
    max: 8
    replicas: 4
    pools:
    - name: gpu
      replicas: 4
      template:
        spec:
          containers:
          - name: learner
            image: registry.example.com/team/trainer:1
            command: [python3, /app/train.py]
            resources:
              limits: {nvidia.com/gpu: "1", memory: 64Gi}
            volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
          - name: shm
            emptyDir: {medium: Memory, sizeLimit: 8Gi}
          tolerations:
          - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
