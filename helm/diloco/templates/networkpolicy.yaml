{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "diloco.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "diloco.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "diloco.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports:   # probes, and whoever reads metrics
    - {port: {{ .Values.health.port }}, protocol: TCP}
    - {port: {{ .Values.metrics.port }}, protocol: TCP}
  egress:
  - ports:   # the API server, wherever it is
    {{- range .Values.networkPolicy.apiServerPorts }}
    - {port: {{ . }}, protocol: TCP}
    {{- end }}
  {{- include "diloco.dnsRule" . | nindent 2 }}
  - to:      # jobs' syncers
    - namespaceSelector: {}
      podSelector: {matchLabels: {app.kubernetes.io/part-of: diloco, diloco.dev/role: syncer}}
    ports:
    - {port: 7000, protocol: TCP}
    - {port: 7001, protocol: TCP}
  - to:      # elastic learners' agents
    - namespaceSelector: {}
      podSelector: {matchLabels: {app.kubernetes.io/part-of: diloco, diloco.dev/role: learner}}
    ports:
    - {port: 7004, protocol: TCP}
{{- end }}
{{- /* A policy isolates every pod that it selects, so this one is created only where pods are isolated anyway. */}}
{{- range .Values.networkPolicy.defaultDenyNamespaces }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "diloco.fullname" $ }}-learners
  namespace: {{ . | quote }}
  labels:
    {{- include "diloco.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchExpressions: [{key: diloco.dev/role, operator: In, values: [learner, evaluator]}]
  policyTypes: [Ingress, Egress]
  ingress:   # all ports: NCCL and peer state transfer choose theirs at run time
  - from:
    - podSelector: {matchLabels: {diloco.dev/role: learner}}
  - from:    # the operator polls elastic learners' agents
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }}}}
      podSelector:
        matchLabels:
          {{- include "diloco.selector" $ | nindent 10 }}
    ports:
    - {port: 7004, protocol: TCP}
  egress:
  - to:
    - podSelector: {matchLabels: {diloco.dev/role: learner}}
    - podSelector: {matchLabels: {diloco.dev/role: syncer}}
  {{- include "diloco.dnsRule" $ | nindent 2 }}
{{- if $.Values.exposeTypes }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "diloco.fullname" $ }}-gateways
  namespace: {{ . | quote }}
  labels:
    {{- include "diloco.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {diloco.dev/role: syncer}
  policyTypes: [Egress]
  egress:
  - to:      # each syncer forwards invited learners to the other shards and their gateways
    - podSelector: {matchLabels: {diloco.dev/role: syncer}}
    ports:
    - {port: 7000, protocol: TCP}
    - {port: 7003, protocol: TCP}
  {{- include "diloco.dnsRule" $ | nindent 2 }}
{{- end }}
{{- if $.Values.networkPolicy.bucketEgress }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "diloco.fullname" $ }}-buckets
  namespace: {{ . | quote }}
  labels:
    {{- include "diloco.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchExpressions: [{key: diloco.dev/job, operator: Exists}]
  policyTypes: [Egress]
  egress:
  - to:      # the final export reads from its readers
    - podSelector: {matchLabels: {app.kubernetes.io/part-of: diloco, app.kubernetes.io/component: export}}
    ports:
    - {port: 7002, protocol: TCP}
  {{- include "diloco.dnsRule" $ | nindent 2 }}
  {{- toYaml $.Values.networkPolicy.bucketEgress | nindent 2 }}
{{- end }}
{{- end }}
