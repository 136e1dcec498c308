# SPDX-License-Identifier: Apache-2.0
# Alert rules for Prometheus. Give each cluster a job of its own, with a name that begins with "lockstep".
# Each shard is a cluster, and so has a job of its own, too.
# A node reports its own problems. A dead node reports nothing, so the first four rules ask the others and Prometheus.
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

  # Only the leader is asked, because a node that is isolated misses all others.
  - alert: LockstepMemberUnreachable
    expr: min by (job, peer) (lockstep_peer_heard and on (job, instance) lockstep_is_leader == 1) == 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: '{{ $labels.peer }} does not answer.'
      description: Check the node on its host. See `lockstep explain member_unreachable`.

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
      summary: 'All members run, but the problems of {{ $labels.instance }} raise no alert.'
      description: Check the target's address, and the certificate of Prometheus.

  # Left out: the codes that have a rule of their own, and the codes of level info.
  - alert: LockstepProblem
    expr: |
      lockstep_problem{level!="info",
                       code!~"no_leader|member_unreachable|jobs_stuck|jobs_failed|settings_differ",
                       code!~"quota|messages_stuck|timers_late|dead_letters|entities_stopped",
                       code!~"shard_fenced|shards_paused|shard_stuck"}
        * on (job, instance) group_left (node) lockstep_node_info == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: '{{ $labels.node }} has the problem {{ $labels.code }}.'
      description: >-
        {{ $code := $labels.code }}{{ $node := $labels.node }}{{ $bad := eq $labels.level "bad" }}
        {{- if eq $code "network_partition" -}} Check routes and firewalls between the peer addresses, in both directions.
        {{- else if eq $code "not_admitted" -}} Admit the node to the cluster.
        {{- else if eq $code "repairing" -}} Keep the other members running, and check that disk.
        {{- else if and $bad (eq $code "disk_space") -}} Free some space. {{ $node }} then resumes automatically.
        {{- else if and $bad (eq $code "disk_speed") -}} Check the kernel log for errors of that disk.
        {{- else if eq $code "disk_space" -}} Free some space, or move its directory.
        {{- else if eq $code "disk_speed" -}} See what else uses that disk.
        {{- else if eq $code "disk_corrupt" -}} Check that disk, then restart {{ $node }}.
        {{- else if eq $code "apply_lag_high" -}} If the lag persists, lower the load, or check CPU, disk and network.
        {{- else if eq $code "snapshot_install_failed" -}} See the log of {{ $node }} for the reason.
        {{- else if eq $code "machine_stalled" -}} {{ $node }} restarts the machine after runner.call_timeout.
        {{- else if eq $code "machine_halted" -}} Fix the cause that `lockstep status` names, or upgrade to a fixed machine.
        {{- else if eq $code "machine_degraded" -}} Upgrade to a fixed machine.
        {{- else if and $bad (eq $code "memory") -}} Give {{ $node }} more memory, or raise runner.memory.
        {{- else if eq $code "memory" -}} Give {{ $node }} more memory and raise runner.memory, or make the state and its quota smaller.
        {{- else if eq $code "bad_release" -}} Roll back to the previous version of the machine.
        {{- else if eq $code "skip_in_doubt" -}} Bring all members back, or skip the command yourself.
        {{- else if eq $code "state_diverged" -}}
            {{ $node }} refuses requests until a state transfer has replaced its state. Check that the machine is deterministic.
        {{- else if eq $code "states_disagree" -}} Check that the machine and its hash() are deterministic.
        {{- else if eq $code "address_differs" -}} Tell the cluster the new address.
        {{- else if eq $code "replay_differs" -}} Make the machine and its hash() deterministic, then restart {{ $node }}.
        {{- else if eq $code "clock_skew" -}} Set the clock of that host, and run NTP on all hosts.
        {{- else if eq $code "log_time_ahead" -}} Check the clocks of all hosts. If they are right, wait, or rewind log time.
        {{- else if eq $code "certificate_expiring" -}} Renew the certificate.
        {{- else if eq $code "crl_outdated" -}} Get the current revocation list from the CA.
        {{- else if eq $code "peer_unknown" -}}
            If the peer is a member, add it to the configuration file of {{ $node }} and restart {{ $node }}. Otherwise revoke its certificate.
        {{- else if eq $code "client_limit_near" -}} See which clients hold the most, or raise limits.connections.
        {{- else if eq $code "builds" -}} Restart {{ $node }} with the newest build.
        {{- else if eq $code "reload_failed" -}} Fix the file that `lockstep status` names.
        {{- else if eq $code "backup_stalled" -}} Check the log of `lockstep backup follow` on its host.
        {{- else if eq $code "unknown" -}} Ask {{ $node }} itself for its status.
        {{- end }} See `lockstep explain {{ $code }}`.

  # Every node sees the difference, and has already waited for a rollout to end.
  - alert: LockstepSettingsDiffer
    expr: max by (job) (lockstep_problem{code="settings_differ", level="warn"}) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: The nodes differ in a setting that must be equal.
      description: Give all nodes the same files, and restart those that still differ. See `lockstep status`.

  # All nodes see the same application, so these four rules fire once for a cluster.
  - alert: LockstepJobsStuck
    expr: max by (job, queue) (lockstep_app_queue_oldest_job_seconds and lockstep_app_queue_stuck == 1)
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: 'A job of queue {{ $labels.queue }} has been open for {{ $value | humanizeDuration }}.'
      description: Start a worker, or see why the jobs do not finish. See `lockstep jobs {{ $labels.queue }}`.

  - alert: LockstepJobsFailed
    expr: max by (job, queue) (lockstep_app_queue_failed_jobs) > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: 'Failed jobs in queue {{ $labels.queue }}: {{ $value }}.'
      description: Fix the cause, then run `lockstep jobs --retry QUEUE`. See `lockstep jobs {{ $labels.queue }} --failed`.

  - alert: LockstepQuotaReached
    expr: max by (job) (lockstep_problem{code="quota", level="bad"}) == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: Commands that add data are refused.
      description: Remove data, or raise the quota with `lockstep state quota SIZE`.

  - alert: LockstepApplicationProblem
    expr: max by (job, code) (lockstep_problem{code=~"quota|messages_stuck|timers_late|dead_letters|entities_stopped", level="warn"}) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: 'The application has the problem {{ $labels.code }}.'
      description: >-
        {{ $code := $labels.code }}
        {{- if eq $code "quota" -}} Remove data, or raise the quota with `lockstep state quota SIZE`.
        {{- else if eq $code "messages_stuck" -}} Raise the quota if it is reached. Otherwise lower the load.
        {{- else if eq $code "timers_late" -}} Look for failed timers in the node's log, or lower the load.
        {{- else if eq $code "dead_letters" -}} Read the reasons, then deliver each dead letter again, or drop it.
        {{- else if eq $code "entities_stopped" -}} Fix the machine, then send each entity .resume, .restart or .end.
        {{- end }} See `lockstep explain {{ $code }}`.

  - alert: LockstepShardFenced
    expr: max by (job) (lockstep_problem{code="shard_fenced"}) == 1
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: The shard was restored or recovered, and serves no entity.
      description: When all shards run, compare them and let this shard serve again. See `lockstep explain shard_fenced`.

  - alert: LockstepShardStuck
    expr: max by (job) (lockstep_problem{code="shard_stuck"}) == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: Messages or buckets do not reach another shard.
      description: Look for a shard that is down, full, paused or fenced. See `lockstep explain shard_stuck`.

  # These two rules fire once for all shards of an application. A short pause is a part of each backup.
  - alert: LockstepShardsPaused
    expr: max by (application_id) (lockstep_shard_info and on (job, instance) lockstep_problem{code="shards_paused"} == 1)
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: Messages between the shards have been held for 10 minutes.
      description: End the pause when the backups are made. See `lockstep explain shards_paused`.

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
