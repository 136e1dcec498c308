# SPDX-License-Identifier: Apache-2.0
# Alert rules for Prometheus. Give each cluster a job of its own, with a name that begins with "lockstep".
# Each shard is a cluster, and so has a job of its own, too.
groups:
- name: lockstep
  rules:
  # One node that sees the cluster work is enough, because the other nodes may only be isolated.
  - alert: LockstepUnavailable
    expr: |
      group by (job) (up{job=~"lockstep.*"} or lockstep_cluster_works) unless on (job) lockstep_cluster_works == 1
      or absent(up{job=~"lockstep.*"} or lockstep_cluster_works)
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: The cluster refuses commands, or no node can be scraped.
      description: >-
        Start the missing nodes. If they run, check the network between the nodes. See `lockstep status`.

  # Every node reports the problems of all nodes, as `lockstep status` shows them. A node that is isolated blames all others, so it
  # counts only if the cluster works nowhere.
  - record: job:lockstep_problem:max
    expr: |
      max by (job, code, level, subject) (
        (lockstep_problem and on (job, instance) lockstep_cluster_works == 1) or (lockstep_problem unless on (job) lockstep_cluster_works == 1))

  - alert: LockstepBadProblem
    expr: job:lockstep_problem:max{level="bad"}
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: '{{ $labels.subject }} has the problem {{ $labels.code }}.'
      description: '`lockstep status` has the facts, and `lockstep explain {{ $labels.code }}` says what to do.'

  - alert: LockstepProblem
    expr: job:lockstep_problem:max{level="warn"}
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: '{{ $labels.subject }} has the problem {{ $labels.code }}.'
      description: '`lockstep status` has the facts, and `lockstep explain {{ $labels.code }}` says what to do.'

  # A cluster of one or two voters never has a spare node.
  - alert: LockstepNoSpareNode
    expr: max by (job) (lockstep_nodes_may_fail and lockstep_voters > 2 and lockstep_cluster_works == 1) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: If one more node fails, commands are refused.
      description: Do not stop another node. `lockstep status` names the nodes that do not count.

  - alert: LockstepNotScraped
    expr: up == 0 and on (job) min by (job) (lockstep_peer_heard) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'All members run, but Prometheus cannot reach {{ $labels.instance }}.'
      description: Check the target's address, and the certificate of Prometheus.

  # No shard can see this by itself. A rebalance always has some buckets on their way, but not the same ones for long.
  - alert: LockstepBucketsUnserved
    expr: |
      1024 - sum by (application_id) (max by (application_id, shard) (
        lockstep_shard_info * on (job, instance) group_left () (lockstep_shard_buckets * lockstep_cluster_works))) > 0
      unless on (application_id) (lockstep_shard_info and on (job, instance) changes(lockstep_shard_buckets[2m]) > 0)
    for: 3m
    labels: {severity: critical}
    annotations:
      summary: 'No shard serves {{ $value }} of the 1,024 buckets, so their entities take no commands.'
      description: Look for a shard that is down, fenced or not scraped, and for a stuck move. See `lockstep shard list`.

  - alert: LockstepShardsInOneJob
    expr: count by (job) (group by (job, application_id, shard) (lockstep_shard_info)) > 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: One job scrapes {{ $value }} shards, so a shard that works hides the outage of another.
      description: Give each shard a job of its own.

  - alert: LockstepSlowCommit
    expr: |
      histogram_quantile(0.99, sum by (job, le) (rate(lockstep_commit_seconds_bucket{until="answered"}[5m]))) > 0.25
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: More than 1 % of the commands take longer than 250 ms.
      description: Compare the stages in the dashboard. They tell disk, network and machine apart.

  # A few faults in a row already raise LockstepProblem. This rule names a method that is broken for many of its callers.
  - alert: LockstepMethodFaults
    expr: |
      sum by (job, kind, method) (rate(lockstep_calls_total{outcome="faulted"}[5m]))
        / sum by (job, kind, method) (rate(lockstep_calls_total[5m])) > 0.05
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: 'More than 5 % of the calls of the {{ $labels.kind }} {{ $labels.method }} fault.'
      description: '`lockstep machine calls` lists the faults with their source lines.'

  # LockstepProblem reports an unbroken episode. This rule also finds short bursts that keep returning.
  - alert: LockstepCallsRejected
    expr: |
      sum by (job) (rate(lockstep_client_calls_rejected_total[5m]) + rate(lockstep_client_calls_expired_total[5m]))
        / sum by (job) (rate(lockstep_client_calls_total[5m])) > 0.05
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: More than 5 % of the calls are rejected by a limit, or expire.
      description: '`lockstep status` names the limit, the method and the busiest client.'

  - alert: LockstepLeaderChanges
    expr: max by (job) (round(increase(lockstep_leader_changes_total[15m]))) > 4
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: 'The leader has changed {{ $value }} times in 15 minutes.'
      description: Look for slow disks, busy CPUs, or an election_timeout near the network's delay.

  - alert: LockstepDiskFillsSoon
    expr: |
      predict_linear(lockstep_disk_free_bytes[6h], 86400) < 0
        and lockstep_disk_free_bytes / lockstep_disk_size_bytes < 0.3
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: 'The {{ $labels.use }} disk of {{ $labels.instance }} will be full within a day.'
      description: Free some space, or move its directory.

  # A cluster without any backup has the time 0. Remove this rule for a cluster that needs no backups.
  - alert: LockstepBackupOld
    expr: time() - max by (job) (lockstep_backup_timestamp_seconds) > 26 * 3600
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: No backup of the last 26 hours is known.
      description: Run `lockstep backup follow`, or `lockstep backup create` once a day.

# This metric comes from offsite.sh, and not from the nodes. Its job's name must not begin with "lockstep".
- name: lockstep-offsite
  rules:
  # The metric disappears with its host, so the rule remembers it until LockstepBackupOld has taken over. A new host that
  # copies to the same remote ends the alert.
  - alert: LockstepOffsiteOld
    expr: time() - max by (remote) (max_over_time(lockstep_offsite_timestamp_seconds[2d])) > 15 * 60
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'No copy of the backup to {{ $labels.remote }} has succeeded recently.'
      description: Read `journalctl -u lockstep-offsite` on the backup host, or the log of the container `offsite`.
