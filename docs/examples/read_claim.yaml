# Mounts a claim that a failover has left behind. Set claimName to one that `kubectl get pvc` lists, then:
#
#   kubectl apply -f read_claim.yaml
#   kubectl wait --for=condition=Ready pod/read-claim
#   kubectl cp read-claim:/state copy
#   kubectl delete pod read-claim
#   diloco-export --state-dir copy --out weights
#
# With several shards, the export needs each shard's folder as a --state-dir.
apiVersion: v1
kind: Pod
metadata: {name: read-claim}
spec:
  terminationGracePeriodSeconds: 1
  securityContext: {runAsUser: 65532, runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}  # The syncer's user.
  containers:
  - name: reader
    image: docker.io/library/debian:12-slim  # kubectl cp needs tar, which the syncer's image lacks.
    command: [sleep, "86400"]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: state, mountPath: /state, readOnly: true}]
  volumes:
  - name: state
    persistentVolumeClaim: {claimName: state-JOB-syncer-0, readOnly: true}
