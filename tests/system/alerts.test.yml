# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: which alerts fire in which situation. test_metrics.py runs this, and checks the texts.
rule_files: [../../tools/dist/alerts.yml]
evaluation_interval: 1m
tests:
- name: a cluster of one node is quiet until the node is gone, also beside another cluster
  interval: 1m
  input_series:
  - {series: 'up{job="lockstep", instance="a"}', values: 1x10 0x10}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x10 stale}
  - {series: 'lockstep_voters{job="lockstep", instance="a"}', values: 1x10 stale}
  - {series: 'lockstep_nodes_may_fail{job="lockstep", instance="a"}', values: 0x10 stale}
  - {series: 'lockstep_cluster_works{job="lockstep-other", instance="x"}', values: 1x20}
  promql_expr_test:
  - expr: &firing count by (alertname, instance, subject) (ALERTS{alertstate="firing"})
    eval_time: 10m
  - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="LockstepUnavailable"}', value: 1}]}

- name: no target is left
  interval: 1m
  promql_expr_test:
  - {expr: *firing, eval_time: 2m, exp_samples: [{labels: '{alertname="LockstepUnavailable"}', value: 1}]}

- name: a node that is isolated is named and blames nobody; then the leader is lost, too
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x10 0x10}
  - {series: 'lockstep_voters{job="lockstep", instance="a"}', values: 3x20}
  - {series: 'lockstep_nodes_may_fail{job="lockstep", instance="a"}', values: 0x20}
  - {series: 'lockstep_problem{job="lockstep", instance="a", code="member_unreachable", level="warn", subject="n3"}', values: 1x20}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="c"}', values: 0x20}
  - {series: 'lockstep_problem{job="lockstep", instance="c", code="no_leader", level="bad", subject="cluster"}', values: 1x20}
  promql_expr_test:
  - expr: *firing
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="LockstepProblem", subject="n3"}', value: 1}
    - {labels: '{alertname="LockstepNoSpareNode"}', value: 1}
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="LockstepUnavailable"}', value: 1}
    - {labels: '{alertname="LockstepProblem", subject="n3"}', value: 1}
    - {labels: '{alertname="LockstepBadProblem", subject="cluster"}', value: 1}

- name: a leader that only Prometheus cannot reach is no outage
  interval: 1m
  input_series:
  - {series: 'up{job="lockstep", instance="a"}', values: 0x10}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="b"}', values: 1x10}
  - {series: 'lockstep_peer_heard{job="lockstep", instance="b", peer="n1"}', values: 1x10}
  promql_expr_test:
  - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="LockstepNotScraped", instance="a"}', value: 1}]}

- name: trends stay below their limits for 40 minutes, and then pass them
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x80}
  - {series: 'lockstep_leader_changes_total{job="lockstep", instance="a"}', values: 0x30 4x9 5+1x40}
  - {series: 'lockstep_commit_seconds_bucket{job="lockstep", until="answered", le="0.25"}', values: 0+995x40 40780+980x40}
  - {series: 'lockstep_commit_seconds_bucket{job="lockstep", until="answered", le="1"}', values: 0+1000x80}
  - {series: 'lockstep_commit_seconds_bucket{job="lockstep", until="answered", le="+Inf"}', values: 0+1000x80}
  - {series: 'lockstep_disk_free_bytes{job="lockstep", instance="a", use="data"}', values: 340-1x80}
  - {series: 'lockstep_disk_size_bytes{job="lockstep", instance="a", use="data"}', values: 1000x80}
  promql_expr_test:
  - {expr: *firing, eval_time: 40m}
  - expr: *firing
    eval_time: 80m
    exp_samples:
    - {labels: '{alertname="LockstepSlowCommit"}', value: 1}
    - {labels: '{alertname="LockstepLeaderChanges"}', value: 1}
    - {labels: '{alertname="LockstepDiskFillsSoon", instance="a"}', value: 1}

- name: a problem fires once for all nodes, as severely as status shows it
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x5}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="b"}', values: 1x5}
  - {series: 'lockstep_problem{job="lockstep", instance="a", code="disk_space", level="bad", subject="n2"}', values: 1x5}
  - {series: 'lockstep_problem{job="lockstep", instance="b", code="disk_space", level="bad", subject="n2"}', values: 1x5}
  - {series: 'lockstep_problem{job="lockstep", instance="a", code="builds", level="info", subject="cluster"}', values: 1x5}
  alert_rule_test:
  - {alertname: LockstepProblem, eval_time: 4m}
  - alertname: LockstepBadProblem
    eval_time: 4m
    exp_alerts:
    - exp_labels: {job: lockstep, code: disk_space, level: bad, subject: n2, severity: critical}
      exp_annotations:
        summary: n2 has the problem disk_space.
        description: '`lockstep status` has the facts, and `lockstep explain disk_space` says what to do.'

- name: a backup that one node knows of counts for 26 hours
  interval: 5m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x360}
  - {series: 'lockstep_backup_timestamp_seconds{job="lockstep", instance="a"}', values: 7200x360}
  - {series: 'lockstep_backup_timestamp_seconds{job="lockstep", instance="b"}', values: 0x360}
  promql_expr_test:
  - {expr: *firing, eval_time: 28h}
  - {expr: *firing, eval_time: 30h, exp_samples: [{labels: '{alertname="LockstepBackupOld"}', value: 1}]}

- name: an off-site copy is old if it never succeeds, begins to fail, or loses its host, but not if that host is replaced
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x120}
  - {series: 'lockstep_offsite_timestamp_seconds{instance="p", remote="offsite:never"}', values: 0x120}
  - {series: 'lockstep_offsite_timestamp_seconds{instance="q", remote="offsite:fails"}', values: 0+60x60 3600x59}
  - {series: 'lockstep_offsite_timestamp_seconds{instance="r", remote="offsite:lost"}', values: 0+60x60 stale}
  - {series: 'lockstep_offsite_timestamp_seconds{instance="s", remote="offsite:replaced"}', values: 0+60x60 stale}
  - {series: 'lockstep_offsite_timestamp_seconds{instance="t", remote="offsite:replaced"}', values: _x70 0x4 4500+60x45}
  promql_expr_test:
  - expr: &firing_off_site count by (alertname, remote) (ALERTS{alertstate="firing"})
    eval_time: 85m
    exp_samples:
    - {labels: '{alertname="LockstepOffsiteOld", remote="offsite:never"}', value: 1}
  - expr: *firing_off_site
    eval_time: 120m
    exp_samples:
    - {labels: '{alertname="LockstepOffsiteOld", remote="offsite:never"}', value: 1}
    - {labels: '{alertname="LockstepOffsiteOld", remote="offsite:fails"}', value: 1}
    - {labels: '{alertname="LockstepOffsiteOld", remote="offsite:lost"}', value: 1}

- name: a shard that is down, and later fenced, leaves buckets unserved; another application is not blamed
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="a"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="a", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="a"}', values: 600x30}
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="b"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="b", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="b"}', values: 600x30}
  - {series: 'lockstep_cluster_works{job="lockstep-2", instance="c"}', values: 1x10 0x9 1x9}
  - {series: 'lockstep_shard_info{job="lockstep-2", instance="c", application_id="shop", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-2", instance="c"}', values: 424x20 0x9}
  - {series: 'lockstep_cluster_works{job="lockstep-bank", instance="x"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-bank", instance="x", application_id="bank", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-bank", instance="x"}', values: 1024x30}
  promql_expr_test:
  - {expr: *firing, eval_time: 10m}
  - expr: &firing_in_shards count by (alertname, job, application_id) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="LockstepUnavailable", job="lockstep-2"}', value: 1}
    - {labels: '{alertname="LockstepBucketsUnserved", application_id="shop"}', value: 1}
  - expr: *firing_in_shards
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="LockstepBucketsUnserved", application_id="shop"}', value: 1}

- name: a long rebalance is quiet, but a move that stops is not
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="a"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="a", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="a"}', values: 1008-16x15 768x15}
  - {series: 'lockstep_cluster_works{job="lockstep-2", instance="c"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-2", instance="c", application_id="shop", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-2", instance="c"}', values: 0+16x15 240x15}
  promql_expr_test:
  - {expr: *firing, eval_time: 18m}
  - expr: *firing
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="LockstepBucketsUnserved"}', value: 1}
  alert_rule_test:
  - alertname: LockstepBucketsUnserved
    eval_time: 30m
    exp_alerts:
    - exp_labels: {application_id: shop, severity: critical}
      exp_annotations:
        summary: No shard serves 16 of the 1,024 buckets, so their entities take no commands.
        description: Look for a shard that is down, fenced or not scraped, and for a stuck move. See `lockstep shard list`.

- name: two shards in one job are named as a mistake
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x10}
  - {series: 'lockstep_shard_info{job="lockstep", instance="a", application_id="shop", shard="1"}', values: 1x10}
  - {series: 'lockstep_shard_info{job="lockstep", instance="c", application_id="shop", shard="2"}', values: 1x10}
  promql_expr_test:
  - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="LockstepShardsInOneJob"}', value: 1}]}

- name: a method that often faults is named, but not one that often rejects
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x20}
  - {series: 'lockstep_calls_total{job="lockstep", kind="command", method="pay", outcome="ok"}', values: 0+90x20}
  - {series: 'lockstep_calls_total{job="lockstep", kind="command", method="pay", outcome="faulted"}', values: 0+10x20}
  - {series: 'lockstep_calls_total{job="lockstep", kind="command", method="hold", outcome="rejected"}', values: 0+99x20}
  - {series: 'lockstep_calls_total{job="lockstep", kind="command", method="hold", outcome="faulted"}', values: 0+1x20}
  promql_expr_test:
  - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="LockstepMethodFaults"}', value: 1}]}

- name: rejected and expired calls count together
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x20}
  - {series: 'lockstep_client_calls_total{job="lockstep", instance="a"}', values: 0+100x20}
  - {series: 'lockstep_client_calls_rejected_total{job="lockstep", instance="a"}', values: 0+3x20}
  - {series: 'lockstep_client_calls_expired_total{job="lockstep", instance="a"}', values: 0+3x20}
  promql_expr_test:
  - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="LockstepCallsRejected"}', value: 1}]}
