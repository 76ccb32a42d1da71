# Three steady learners and up to 13 more on GKE Spot VMs. Notice: the node is shut down 30 s after the signal, of which ordinary
# pods have 15. The taint is there when the node pool was made with it (Autopilot: always).
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: gke-spot}
spec:
  training:
    tokenBudget: 2000000000
    model: {vocabSize: 50304, width: 512, layers: 8, heads: 8, sequenceLength: 512}
    data: {paths: [/data/tokens.bin], format: uint16}
  sync:
    quorum: 2
    timeoutSeconds: 15       # a learner that vanished without a word counts as lost after this
  syncer:
    storage: {size: 20Gi}    # syncers avoid spot nodes automatically
  learners:
    min: 2
    max: 16
    replicas: 3
    pools:
    - name: steady
      replicas: 3
      template:
        spec:
          containers:
          - name: learner
            resources:
              requests: {cpu: "4", memory: 6Gi}
            volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
    - name: spot               # one pod per learner, so that a preemption stops nobody else
      scavenge: {max: 13}
      template:
        spec:
          priorityClassName: diloco-scavenged
          terminationGracePeriodSeconds: 15
          nodeSelector: {cloud.google.com/gke-spot: "true"}
          tolerations:
          - {key: cloud.google.com/gke-spot, operator: Equal, value: "true", effect: NoSchedule}
          containers:
          - name: learner
            resources:
              requests: {cpu: "4", memory: 6Gi}
            volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
