# Trains a PyTorch script from your own image, with one GPU per learner. docs/pytorch-reference.md has the Dockerfile.
# The operator connects the container "learner" to the job, and sizes the syncer for the model. The claim training-data
# must exist, and be mountable on several nodes.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: pytorch}
spec:
  activeDeadlineSeconds: 604800
  training:
    tokenBudget: 20000000000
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
