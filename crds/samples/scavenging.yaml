# The job of docs/walkthroughs/scavenge.md and of `make demo-cluster`: one learner on demand, and up to three more while spot nodes have room.
#     kubectl create configmap text --from-file=text.txt
apiVersion: diloco.dev/v1alpha1
kind: DecoupledDiLoCoJob
metadata: {name: first}
spec:
  training:
    tokenBudget: 20M
    model: {width: 32, layers: 2, heads: 2}
    data: {paths: [/data/text.txt]}
  learners:
    pools:
    - name: steady
      replicas: 1
      template:
        spec:
          nodeSelector: {karpenter.sh/capacity-type: on-demand}
          containers: &learner [{name: learner, volumeMounts: [{name: data, mountPath: /data}]}]
          volumes: &data [{name: data, configMap: {name: text}}]
    - name: spot
      scavenge: {max: 3, cooldownSeconds: 10}
      template:
        spec: {nodeSelector: {karpenter.sh/capacity-type: spot}, containers: *learner, volumes: *data}
