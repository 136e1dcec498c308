# SPDX-License-Identifier: Apache-2.0
dep_raft_cores = declare_dependency(
  include_directories: inc,
  dependencies: dep_raft,
  link_with: static_library('raft_cores', 'cores.c', dependencies: dep_raft, include_directories: inc),
)

foreach name : [
  'parts',
  'configuration',
  'election',
  'follower',
  'replication',
  'read_transfer',
  'lease',
  'membership',
  'priority',
  'slow',
  'random',
]
  test(
    'raft_' + name,
    executable('test_raft_' + name, 'test_' + name + '.c', dependencies: [dep_raft, dep_raft_cores, dep_unit]),
    suite: 'unit',
    env: test_env + cpu_limit['60s'],
    timeout: blocked_timeout,
  )
endforeach
