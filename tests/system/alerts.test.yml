# SPDX-License-Identifier: Apache-2.0
# For `promtool test rules`: which alerts fire in which situation. test_metrics.py runs this, and checks the texts.
rule_files: [../../dist/alerts.yml]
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
  - expr: &firing count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
    eval_time: 10m
  - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="LockstepUnavailable"}', value: 1}]}

- name: no target is left
  interval: 1m
  promql_expr_test:
  - {expr: *firing, eval_time: 2m, exp_samples: [{labels: '{alertname="LockstepUnavailable"}', value: 1}]}

- name: a node that is isolated is named and blames nobody; then the leader is lost, too
  interval: 1m
  input_series:
  - {series: 'lockstep_is_leader{job="lockstep", instance="a"}', values: 1x10 0x10}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x10 0x10}
  - {series: 'lockstep_voters{job="lockstep", instance="a"}', values: 3x20}
  - {series: 'lockstep_nodes_may_fail{job="lockstep", instance="a"}', values: 0x20}
  - {series: 'lockstep_peer_heard{job="lockstep", instance="a", peer="n3"}', values: 0x20}
  - {series: 'lockstep_is_leader{job="lockstep", instance="c"}', values: 0x20}
  - {series: 'lockstep_cluster_works{job="lockstep", instance="c"}', values: 0x20}
  - {series: 'lockstep_peer_heard{job="lockstep", instance="c", peer="n1"}', values: 0x20}
  promql_expr_test:
  - expr: *firing
    eval_time: 10m
    exp_samples:
    - {labels: '{alertname="LockstepMemberUnreachable", peer="n3"}', value: 1}
    - {labels: '{alertname="LockstepNoSpareNode"}', value: 1}
  - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="LockstepUnavailable"}', value: 1}]}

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

- name: stuck work fires once for all nodes, and a busy queue stays quiet
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x20}
  - {series: 'lockstep_node_info{job="lockstep", instance="a", node="n1"}', values: 1x20}
  - {series: 'lockstep_app_queue_oldest_job_seconds{job="lockstep", instance="a", queue="mails"}', values: 2x20}
  - {series: 'lockstep_app_queue_stuck{job="lockstep", instance="a", queue="mails"}', values: 0x20}
  - {series: 'lockstep_app_queue_failed_jobs{job="lockstep", instance="a", queue="mails"}', values: 0x10 3x10}
  - {series: 'lockstep_app_queue_oldest_job_seconds{job="lockstep", instance="a", queue="payments"}', values: 0+60x20}
  - {series: 'lockstep_app_queue_oldest_job_seconds{job="lockstep", instance="b", queue="payments"}', values: 0+60x20}
  - {series: 'lockstep_app_queue_stuck{job="lockstep", instance="a", queue="payments"}', values: 0x4 1x16}
  - {series: 'lockstep_app_queue_stuck{job="lockstep", instance="b", queue="payments"}', values: 0x4 1x16}
  - {series: 'lockstep_problem{job="lockstep", instance="a", code="dead_letters", level="warn"}', values: 0x10 1x10}
  - {series: 'lockstep_problem{job="lockstep", instance="b", code="dead_letters", level="warn"}', values: 0x10 1x10}
  - {series: 'lockstep_problem{job="lockstep", instance="a", code="quota", level="bad"}', values: 0x10 1x10}
  promql_expr_test:
  - {expr: *firing, eval_time: 4m}
  - expr: *firing
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="LockstepJobsStuck"}', value: 1}
    - {labels: '{alertname="LockstepJobsFailed"}', value: 1}
    - {labels: '{alertname="LockstepQuotaReached"}', value: 1}
    - {labels: '{alertname="LockstepApplicationProblem"}', value: 1}
  alert_rule_test:
  - alertname: LockstepJobsStuck
    eval_time: 16m
    exp_alerts:
    - exp_labels: {job: lockstep, queue: payments, severity: warning}
      exp_annotations:
        summary: A job of queue payments has been open for 16m 0s.
        description: Start a worker, or see why the jobs do not finish. See `lockstep jobs payments`.

- name: a backup that one node knows of counts for 26 hours
  interval: 5m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep", instance="a"}', values: 1x360}
  - {series: 'lockstep_backup_timestamp_seconds{job="lockstep", instance="a"}', values: 7200x360}
  - {series: 'lockstep_backup_timestamp_seconds{job="lockstep", instance="b"}', values: 0x360}
  promql_expr_test:
  - {expr: *firing, eval_time: 28h}
  - {expr: *firing, eval_time: 30h, exp_samples: [{labels: '{alertname="LockstepBackupOld"}', value: 1}]}

- name: a shard that is down, and later fenced, leaves buckets unserved; another application is not blamed
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="a"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="a", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="a"}', values: 600x30}
  - {series: 'lockstep_problem{job="lockstep-1", instance="a", code="shard_stuck"}', values: 0x10 1x19}
  - {series: 'lockstep_node_info{job="lockstep-1", instance="a", node="n1"}', values: 1x30}
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="b"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="b", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="b"}', values: 600x30}
  - {series: 'lockstep_problem{job="lockstep-1", instance="b", code="shard_stuck"}', values: 0x10 1x19}
  - {series: 'lockstep_cluster_works{job="lockstep-2", instance="c"}', values: 1x10 0x9 1x9}
  - {series: 'lockstep_shard_info{job="lockstep-2", instance="c", application_id="shop", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-2", instance="c"}', values: 424x20 0x9}
  - {series: 'lockstep_problem{job="lockstep-2", instance="c", code="shard_fenced"}', values: 0x20 1x9}
  - {series: 'lockstep_cluster_works{job="lockstep-bank", instance="x"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-bank", instance="x", application_id="bank", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-bank", instance="x"}', values: 1024x30}
  promql_expr_test:
  - {expr: *firing, eval_time: 10m}
  - expr: &firing_in_shards count by (alertname, job, application_id) (ALERTS{alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="LockstepUnavailable", job="lockstep-2"}', value: 1}
    - {labels: '{alertname="LockstepShardStuck", job="lockstep-1"}', value: 1}
    - {labels: '{alertname="LockstepBucketsUnserved", application_id="shop"}', value: 1}
  - expr: *firing_in_shards
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="LockstepShardFenced", job="lockstep-2"}', value: 1}
    - {labels: '{alertname="LockstepShardStuck", job="lockstep-1"}', value: 1}
    - {labels: '{alertname="LockstepBucketsUnserved", application_id="shop"}', value: 1}

- name: a long rebalance and a short pause are quiet; a move that stops is not, and a long pause fires once
  interval: 1m
  input_series:
  - {series: 'lockstep_cluster_works{job="lockstep-1", instance="a"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-1", instance="a", application_id="shop", shard="1"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-1", instance="a"}', values: 1008-16x15 768x15}
  - {series: 'lockstep_problem{job="lockstep-1", instance="a", code="shards_paused"}', values: 0x15 1x15}
  - {series: 'lockstep_cluster_works{job="lockstep-2", instance="c"}', values: 1x30}
  - {series: 'lockstep_shard_info{job="lockstep-2", instance="c", application_id="shop", shard="2"}', values: 1x30}
  - {series: 'lockstep_shard_buckets{job="lockstep-2", instance="c"}', values: 0+16x15 240x15}
  - {series: 'lockstep_problem{job="lockstep-2", instance="c", code="shards_paused"}', values: 0x15 1x15}
  promql_expr_test:
  - {expr: *firing, eval_time: 18m}
  - expr: *firing
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="LockstepShardsPaused"}', value: 1}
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
