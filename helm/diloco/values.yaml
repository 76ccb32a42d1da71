# What each value may be stands in values.schema.json; helm refuses others.

# Where the three images come from. They are named registry/repository:tag, or registry/repository@digest.
images:
  registry: ""        # e.g. registry.example.com/ml; empty: the images must already be on every node
  tag: ""             # empty: the chart's appVersion
  pullPolicy: IfNotPresent  # for the three images below, and not for your learners' images
  pullSecrets: []     # like imagePullSecrets, but for the operator's pods only
  operator: {repository: diloco-operator, digest: ""}
  syncer: {repository: diloco-syncer, digest: ""}
  worker: {repository: diloco-worker, digest: ""}

# Names of Secrets with the registry login, for the operator and all job pods. Create them in each of these namespaces.
# Kubernetes does not add the service account's own pull secrets to a pod that names some.
imagePullSecrets: []

# The most that one syncer gets when a job omits its resources. A job that omits syncer.shards gets as many as keep it within these
# limits. maxMemory: "0" turns this sizing off.
syncerSizing:
  maxMemory: 32Gi
  maxCpu: "2"
  maxStorage: 500Gi

# kubernetes, openshift (no fixed user or group IDs), autopilot or eks-auto (only affinity keys that GKE Autopilot or EKS Auto Mode
# allows). Empty: detect OpenShift and EKS Auto Mode.
platform: ""

nameOverride: ""
fullnameOverride: ""

# The custom resource. Deleting its definition deletes every job, so it stays at `helm uninstall` unless keep is false, and with it
# the Secret with the key that jobs' tokens are made from.
crds:
  install: true
  keep: true

# Namespaces whose jobs are served; empty: all. With a list, RBAC permissions are granted in those namespaces only.
watchNamespaces: []

# Schedulers that jobs may name as gang.scheduler: kubernetes, volcano, coscheduling. The operator gets the right to create and delete PodGroups of
# these. Kueue needs none.
gangSchedulers: []

# Values of syncer.expose.type that jobs may use: LoadBalancer, Ingress, Gateway, ClusterIP. Whoever may create a job can then
# publish it that way, under any host name.
exposeTypes: []

rbac:
  create: true
  nodes: true         # read nodes, to see lost ones and new capacity, and pods and DRA devices, to give way; needs a ClusterRole
  aggregate: true     # whoever may edit or view in a namespace may edit or view its jobs

# What the operator may do, whatever a job's template asks for, and whoever got hold of its account. The API server enforces it: only what
# belongs to a job, nothing that reaches the node, no account but the namespace's own "default". Needs the right to make admission policies.
podPolicy:
  enabled: true
  serviceAccounts: []   # names that jobs may use as well, in whatever namespace they are
  capabilities: []      # that their containers may add, e.g. IPC_LOCK for RDMA; such a container also needs runAsUser: 0
  volumes: []           # kinds of volumes that templates may name beside those of Pod Security "restricted", e.g. nfs
  hostAccess: false     # true: host network, ports and folders, and privileged containers are left to the namespace's Pod Security
  forbiddenNamespaces: [kube-system, kube-public, kube-node-lease]

# Who may reach the operator, and whom it may reach, where the cluster's network enforces that.
networkPolicy:
  enabled: true
  apiServerPorts: [443, 6443]   # behind the Service "kubernetes": see `kubectl get endpointslices kubernetes`
  defaultDenyNamespaces: []     # job namespaces that deny all traffic: lets learners there reach DNS, syncers and each other
  bucketEgress: []              # egress rules by which job pods there reach their bucket or inviting job, e.g. [{ports: [{port: 443}]}]

serviceAccount:
  create: true
  name: ""
  annotations: {}

replicas: 2           # one works, the others take over within the lease (15 s)
leaderElection: true  # needed for more than one replica

# The operator's own settings.
operator:
  logLevel: info
  qps: 50             # requests to the API server a second
  burst: 100
  statusVia: direct   # how syncers are asked for their status: direct, or proxy (through the API server)
  extraArgs: []

resources:
  requests: {cpu: 20m, memory: 32Mi}
  limits: {memory: 512Mi}  # see "Scale" in docs/kubernetes-reference.md
priorityClassName: ""
nodeSelector: {kubernetes.io/os: linux}
tolerations: []
affinity: {}
topologySpreadConstraints: []   # empty: replicas prefer different nodes
podAnnotations: {}
podLabels: {}

podDisruptionBudget:
  enabled: true       # with more than one replica

metrics:
  port: 8080
  service:
    enabled: true
    annotations: {}
  serviceMonitor:     # for the Prometheus operator: of the operator
    enabled: false
    interval: 30s
    labels: {}
  podMonitor:         # of the jobs' syncers
    enabled: false
    interval: 30s
    labels: {}
  prometheusRule:     # alerts on what both show
    enabled: false
    labels: {}
  grafanaBoards:      # a dashboard for a job and one for the operator, which Grafana's sidecar finds by their label
    enabled: false
    labels: {grafana_dashboard: "1"}
    annotations: {}   # for example {grafana_folder: Training}
health:
  port: 8081

# The class of learners in pools that scavenge, unless their template names another: they give way to all else.
priorityClass:
  create: true
  name: diloco-scavenged   # empty: none
  value: -10               # immutable: delete the classes before you change it
  fairShares: false        # true: jobs share idle GPUs by nine classes above that value, which preempt all pods of lower priority

# true: rendered for `kubectl apply` (helm/install.yaml): with the namespace, without labels that say Helm.
plainManifests: false
