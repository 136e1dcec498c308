# SPDX-License-Identifier: Apache-2.0
dep_rig = declare_dependency(
  dependencies: [dep_entities, dep_direct, dep_relay],
  link_with: static_library(
    'shards_rig',
    'purses.c',
    'rig.c',
    dependencies: [dep_entities, dep_direct, dep_relay],
  ),
)
foreach name : ['rules', 'simulation']
  test(
    'shards_' + name,
    executable('test_shards_' + name, 'test_' + name + '.c', dependencies: [dep_rig, dep_unit]),
    suite: ['unit'] + (name == 'rules' ? ['slow'] : slow_suites),
    env: test_env + cpu_limit['300s'],
    timeout: blocked_timeout,
  )
endforeach
