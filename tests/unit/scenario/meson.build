# SPDX-License-Identifier: Apache-2.0
# build/tests/unit/scenario/scenario --rewrite tests/unit/scenario/*.txt writes what happens now; review it as a diff.
dep_show = declare_dependency(include_directories: inc, dependencies: [dep_raft, dep_one_thread],
  link_with: static_library('show', 'show.c', dependencies: dep_raft, include_directories: inc))
scenario_exe = executable('scenario', 'scenario.c', dependencies: [dep_raft, dep_raft_cores, dep_show])
foreach name : ['election', 'prevote_lease', 'prevote_terms', 'figure_8', 'truncation', 'append_race', 'stale_acks',
    'transfer', 'transfer_dead_target', 'read_index', 'check_quorum', 'slow_disk', 'full_ring', 'lost_append', 'load',
    'two_leaders', 'double_vote', 'late_vote', 'hangup', 'election_restriction', 'split_vote', 'log_repair', 'follower_crash',
    'late_append', 'single_voter', 'restart_commit', 'learner', 'joint', 'joint_votes', 'leader_removed',
    'removed_server', 'change_order', 'configuration_truncated', 'quorum_kept', 'readd', 'joining', 'change_partition',
    'snapshot', 'snapshot_resume', 'snapshot_late', 'snapshot_members', 'prevote_answers', 'promoted_unaware',
    'leader_completeness', 'lease_read', 'pipelining', 'uncommitted', 'decline_leadership', 'far_terms', 'far_behind',
    'far_ahead', 'failover_rivals', 'failover_late', 'failover_split', 'failover_outvoted']
  test('scenario_' + name, scenario_exe, args: files(name + '.txt'), suite: 'scenario',
    env: cpu_limit['30s'], timeout: blocked_timeout)
endforeach
test('scenarios_table', python3, args: files('../../scenarios.py'), suite: 'scenario',
  env: cpu_limit['30s'], timeout: blocked_timeout)
