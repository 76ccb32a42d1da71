# What makes the chart's alerts fire, and what does not: for `promtool test rules`, with the chart's rules beside it.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
- name: below its quorum
  interval: 1m
  input_series:
  - {series: 'diloco_quorum_have{namespace="team",pod="a-syncer-0",diloco_job="a"}', values: '1x30'}
  - {series: 'diloco_quorum_need{namespace="team",pod="a-syncer-0",diloco_job="a"}', values: '2x30'}
  - {series: 'diloco_quorum_have{namespace="team",pod="ended-syncer-0",diloco_job="ended"}', values: '0x30'}
  - {series: 'diloco_quorum_need{namespace="team",pod="ended-syncer-0",diloco_job="ended"}', values: '2x30'}
  - {series: 'diloco_phase{namespace="team",pod="ended-syncer-0",diloco_job="ended",phase="Ended"}', values: '1x30'}
  - {series: 'diloco_quorum_have{namespace="other",pod="a-syncer-0",diloco_job="a"}', values: '0x30'}
  - {series: 'diloco_quorum_need{namespace="other",pod="a-syncer-0",diloco_job="a"}', values: '1x30'}
  - {series: 'diloco_job_waiting{namespace="team",job_namespace="other",diloco_job="a",reason="WaitingForCapacity"}', values: '1x30'}
  alert_rule_test:
  - {eval_time: 10m, alertname: DilocoJobBelowQuorum, exp_alerts: []}
  - eval_time: 20m
    alertname: DilocoJobBelowQuorum
    exp_alerts:
    - exp_labels: {severity: warning, namespace: team, pod: a-syncer-0, diloco_job: a}
      exp_annotations: {summary: 'Job team/a has fewer learners than its quorum; kubectl describe ddj says why.'}
- name: a syncer's node dies, and another syncer only restarts
  interval: 1m
  input_series:
  - {series: 'diloco_job_syncer_down{job_namespace="team",diloco_job="a",reason="SyncersNotReady"}', values: '_x10 1x2 stale'}
  - {series: 'diloco_job_syncer_down{job_namespace="team",diloco_job="a",reason="SyncerNodeLost"}', values: '_x13 1x20'}
  - {series: 'diloco_job_syncer_down{job_namespace="team",diloco_job="b",reason="SyncersNotReady"}', values: '_x10 1x1 stale'}
  alert_rule_test:
  - {eval_time: 14m, alertname: DilocoSyncerDown, exp_alerts: []}
  - eval_time: 16m
    alertname: DilocoSyncerDown
    exp_alerts:
    - exp_labels: {severity: critical, job_namespace: team, diloco_job: a}
      exp_annotations: {summary: 'A syncer of job team/a is down; kubectl describe ddj says why. Needs metrics.serviceMonitor.'}
- name: nothing is merged
  interval: 1m
  input_series:
  - {series: 'diloco_rounds_merged_total{namespace="team",pod="a-syncer-0",diloco_job="a"}', values: '7x60'}
  - {series: 'diloco_phase{namespace="team",pod="a-syncer-0",diloco_job="a",phase="Training"}', values: '1x60'}
  - {series: 'diloco_rounds_merged_total{namespace="team",pod="b-syncer-0",diloco_job="b"}', values: '7+3x60'}
  - {series: 'diloco_phase{namespace="team",pod="b-syncer-0",diloco_job="b",phase="Training"}', values: '1x60'}
  alert_rule_test:
  - eval_time: 45m
    alertname: DilocoJobStuck
    exp_alerts:
    - exp_labels: {severity: warning, namespace: team, pod: a-syncer-0, diloco_job: a}
      exp_annotations: {summary: 'Job team/a has learners and merges nothing; kubectl diloco status says where.'}
- name: training does not reach the model
  interval: 1m
  input_series:
  - {series: 'diloco_merging_stopped{namespace="team",diloco_job="a"}', values: '0x10 1x20'}
  - {series: 'diloco_learner_low_merged_ratio{namespace="team",diloco_job="a",learner="2",remedy="raise it"}', values: '0.25x30'}
  - {series: 'diloco_learner_link_bytes_per_second{namespace="team",diloco_job="a",learner="2",direction="up"}', values: '625000x30'}
  - {series: 'diloco_learner_link_bytes_per_second{namespace="team",diloco_job="a",learner="1",direction="up"}', values: '9x30'}
  alert_rule_test:
  - {eval_time: 9m, alertname: DilocoMergingStopped, exp_alerts: []}
  - {eval_time: 9m, alertname: DilocoLowMergedShare, exp_alerts: []}
  - eval_time: 20m
    alertname: DilocoMergingStopped
    exp_alerts:
    - exp_labels: {severity: critical, namespace: team, diloco_job: a}
      exp_annotations: {summary: 'Job team/a trains, but a fragment is no longer merged; kubectl diloco status names the cause.'}
  - eval_time: 20m
    alertname: DilocoLowMergedShare
    exp_alerts:
    - exp_labels: {severity: warning, namespace: team, diloco_job: a, learner: '2', remedy: raise it}
      exp_annotations:
        summary: 'Only 25% of the training of learner 2 in team/a reaches the model: raise it.'
        description: 'Its link: 5Mbit/s up.'
- name: its state cannot be written
  interval: 1m
  input_series:
  - {series: 'diloco_commit_failures_total{namespace="team",pod="a-syncer-0",diloco_job="a"}', values: '0x10 3x30'}
  - {series: 'diloco_commit_failures_total{namespace="team",pod="b-syncer-0",diloco_job="b"}', values: '5x40'}
  alert_rule_test:
  - {eval_time: 5m, alertname: DilocoCommitsFail, exp_alerts: []}
  - eval_time: 15m
    alertname: DilocoCommitsFail
    exp_alerts:
    - exp_labels: {severity: critical, namespace: team, pod: a-syncer-0, diloco_job: a}
      exp_annotations: {summary: 'team/a-syncer-0 cannot write its state (volume full?); rounds wait for it.'}
- name: a job has failed
  interval: 1m
  input_series:
  - {series: 'diloco_job_failed{job_namespace="team",diloco_job="a",reason="CrashLoop"}', values: '_x20 1x40'}
  alert_rule_test:
  - {eval_time: 15m, alertname: DilocoJobFailed, exp_alerts: []}
  - eval_time: 55m
    alertname: DilocoJobFailed
    exp_alerts:
    - exp_labels: {severity: warning, job_namespace: team, diloco_job: a}
      exp_annotations: {summary: 'Job team/a has failed; kubectl describe ddj says why. Needs metrics.serviceMonitor.'}
- name: the model collapses
  interval: 1m
  input_series:
  - {series: 'diloco_model_gets_worse{namespace="team",diloco_job="a",pod="s0"}', values: '0x10 1x20'}
  - {series: 'diloco_model_gets_worse{namespace="team",diloco_job="a",pod="s1"}', values: '0x11 1x19'}
  alert_rule_test:
  - {eval_time: 14m, alertname: DilocoModelGetsWorse, exp_alerts: []}
  - eval_time: 20m
    alertname: DilocoModelGetsWorse
    exp_alerts:
    - exp_labels: {severity: critical, namespace: team, diloco_job: a}
      exp_annotations: {summary: 'The loss of job team/a stays far above its best; kubectl describe ddj names the checkpoint to roll back to.'}
- name: uploads fall behind
  interval: 1m
  input_series:
  - {series: 'diloco_bucket_lag_seconds{namespace="a",pod="s"}', values: '0+60x130'}
  alert_rule_test:
  - {eval_time: 110m, alertname: DilocoBucketLags, exp_alerts: []}
  - eval_time: 125m
    alertname: DilocoBucketLags
    exp_alerts:
    - exp_labels: {severity: warning, namespace: a, pod: s}
      exp_annotations: {summary: 'The backup of a/s is two hours overdue; kubectl diloco status says why.'}
- name: no operator works
  interval: 1m
  input_series:
  - {series: 'leader_election_master_status{name="chart-test-diloco-operator",pod="operator-1"}', values: '1x10 0x20'}
  alert_rule_test:
  - {eval_time: 9m, alertname: DilocoNoOperator, exp_alerts: []}
  - eval_time: 20m
    alertname: DilocoNoOperator
    exp_alerts:
    - exp_labels: {severity: warning}
      exp_annotations: {summary: 'No operator works; what ends is not replaced. Needs metrics.serviceMonitor.'}
