{{- $labels := include "diloco.labels" . | nindent 4 }}
{{- with .Values.metrics.podMonitor }}
{{- if .enabled }}
# The syncers of all jobs that are served, whatever their namespace.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "diloco.fullname" $ }}-jobs
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- $labels }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/managed-by: diloco-operator
      diloco.dev/role: syncer
  namespaceSelector:
    {{- if $.Values.watchNamespaces }}
    matchNames:
      {{- toYaml $.Values.watchNamespaces | nindent 6 }}
    {{- else }}
    any: true
    {{- end }}
  podMetricsEndpoints:
  - port: health
    path: /metrics
    interval: {{ .interval }}
    relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_label_diloco_dev_job], targetLabel: diloco_job}
---
{{- end }}
{{- end }}
{{- with .Values.metrics.prometheusRule }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "diloco.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- $labels }}
    {{- with .labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  groups:
  - name: diloco
    rules:
    - alert: DilocoNoOperator
      expr: absent(leader_election_master_status{name={{ include "diloco.fullname" $ | quote }}} == 1)
      for: 5m
      labels: {severity: warning}
      annotations:
        summary: No operator works; what ends is not replaced. Needs metrics.serviceMonitor.
    # A dead syncer exports nothing, so these two use the operator's view. A changing reason does not restart them.
    - alert: DilocoSyncerDown
      expr: max by (job_namespace, diloco_job) (diloco_job_syncer_down)
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: {{ "A syncer of job {{ $labels.job_namespace }}/{{ $labels.diloco_job }} is down; kubectl describe ddj says why. Needs metrics.serviceMonitor." | quote }}
    - alert: DilocoJobDegraded
      expr: max by (job_namespace, diloco_job) (diloco_job_degraded{reason!="Queued"})
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: {{ "Job {{ $labels.job_namespace }}/{{ $labels.diloco_job }} is Degraded; kubectl describe ddj says why. Needs metrics.serviceMonitor." | quote }}
    - alert: DilocoJobBelowQuorum
      expr: >-
        (diloco_quorum_have < diloco_quorum_need) unless on(namespace, pod) (diloco_phase{phase=~"Ended|Finishing"} == 1)
        unless on(namespace, diloco_job) label_replace(diloco_job_waiting, "namespace", "$1", "job_namespace", "(.*)")
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: {{ "Job {{ $labels.namespace }}/{{ $labels.diloco_job }} has fewer learners than its quorum; kubectl describe ddj says why." | quote }}
    - alert: DilocoJobStuck
      expr: (rate(diloco_rounds_merged_total[15m]) == 0) and on(namespace, pod) (diloco_phase{phase=~"Warmup|Training"} == 1)
      for: 15m
      labels: {severity: warning}
      annotations:
        summary: {{ "Job {{ $labels.namespace }}/{{ $labels.diloco_job }} has learners and merges nothing; kubectl diloco status says where." | quote }}
    - alert: DilocoMergingStopped
      expr: diloco_merging_stopped == 1
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: {{ "Job {{ $labels.namespace }}/{{ $labels.diloco_job }} trains, but a fragment is no longer merged; kubectl diloco status names the cause." | quote }}
    - alert: DilocoModelGetsWorse
      expr: max by (namespace, diloco_job) (diloco_model_gets_worse) == 1
      for: 5m
      labels: {severity: critical}
      annotations:
        summary: {{ "The loss of job {{ $labels.namespace }}/{{ $labels.diloco_job }} stays far above its best; kubectl describe ddj names the checkpoint to roll back to." | quote }}
    - alert: DilocoLowMergedShare
      expr: min by (namespace, diloco_job, learner, pool, site, remedy) (diloco_learner_low_merged_ratio)
      for: 10m
      labels: {severity: warning}
      annotations:
        summary: {{ "Only {{ $value | humanizePercentage }} of the training of learner {{ $labels.learner }} in {{ $labels.namespace }}/{{ $labels.diloco_job }} reaches the model: {{ $labels.remedy }}." | quote }}
        description: {{ "Its link:{{ range printf `8 * min by (direction) (diloco_learner_link_bytes_per_second{namespace=%q,diloco_job=%q,learner=%q} > 0)` $labels.namespace $labels.diloco_job $labels.learner | query | sortByLabel `direction` }} {{ .Value | humanize }}bit/s {{ .Labels.direction }}{{ else }} not measured{{ end }}." | quote }}
    - alert: DilocoCommitsFail
      expr: increase(diloco_commit_failures_total[10m]) > 0
      labels: {severity: critical}
      annotations:
        summary: {{ "{{ $labels.namespace }}/{{ $labels.pod }} cannot write its state (volume full?); rounds wait for it." | quote }}
    - alert: DilocoBucketLags
      expr: diloco_bucket_lag_seconds > 7200
      labels: {severity: warning}
      annotations:
        summary: {{ "The backup of {{ $labels.namespace }}/{{ $labels.pod }} is two hours overdue; kubectl diloco status says why." | quote }}
    - alert: DilocoJobFailed
      expr: max by (job_namespace, diloco_job) (diloco_job_failed)
      labels: {severity: warning}
      annotations:
        summary: {{ "Job {{ $labels.job_namespace }}/{{ $labels.diloco_job }} has failed; kubectl describe ddj says why. Needs metrics.serviceMonitor." | quote }}
---
{{- end }}
{{- end }}
