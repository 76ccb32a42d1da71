# Three steady learners and 4 to 13 more on EC2 Spot nodes that Karpenter brings up for them. Notice: 120 s; Karpenter then taints the
# node karpenter.sh/disrupted and drains it. Managed node groups: nodeSelector {eks.amazonaws.com/capacityType: SPOT} instead.
# The toleration is for a NodePool that taints its spot nodes; leave it out when yours does not.
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: eks-karpenter-spot}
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
    replicas: 7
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
      replicas: 4
      fallback: {pool: steady, max: 4}   # without spot capacity these four run there, at the on-demand price
      scavenge: {max: 13}
      template:
        spec:
          priorityClassName: diloco-scavenged
          terminationGracePeriodSeconds: 60
          nodeSelector: {karpenter.sh/capacity-type: spot}
          tolerations:
          - {key: karpenter.sh/capacity-type, operator: Equal, value: spot, effect: NoSchedule}
          containers:
          - name: learner
            resources:
              requests: {cpu: "4", memory: 6Gi}
            volumeMounts: [{name: data, mountPath: /data, readOnly: true}]
          volumes:
          - name: data
            persistentVolumeClaim: {claimName: training-data, readOnly: true}
