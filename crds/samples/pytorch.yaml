# Trains a PyTorch script from your own image, with one GPU per learner. docs/pytorch-reference.md has the Dockerfile.
# The operator connects the container "learner" to the job, and sizes the syncer for the model. The claims training-data and
# training-state must exist, and be mountable on several nodes; training-state needs ReadWriteMany.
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
            env:
            - {name: DILOCO_STATE_DIR, value: /state}   # Keeps the optimizer state while the job is suspended.
            resources:
              limits: {nvidia.com/gpu: "1", memory: 64Gi}
            volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
            - {name: state, mountPath: /state}
            - {name: shm, mountPath: /dev/shm}
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
          - name: state
            persistentVolumeClaim: {claimName: training-state}
          - name: shm
            emptyDir: {medium: Memory, sizeLimit: 8Gi}
          tolerations:
          - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
