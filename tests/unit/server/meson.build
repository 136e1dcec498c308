# SPDX-License-Identifier: Apache-2.0
foreach name : ['busy_poll', 'memory', 'oom_guard', 'options', 'threads']
  test(
    'server_' + name,
    executable(
      'test_server_' + name,
      'test_' + name + '.c',
      dependencies: [dep_server, name in ['busy_poll', 'oom_guard', 'threads'] ? dep_unit_threads : dep_unit],
      link_args: name == 'threads' ? '-Wl,--wrap=nanosleep' : [],
    ),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach
test(
  'server_credentials',
  executable(
    'test_server_credentials',
    'test_credentials.c',
    dependencies: [dep_server, dep_certificates, dep_unit_threads],
  ),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
foreach name : ['history', 'topics']
  test(
    'server_watch_' + name,
    executable('test_server_watch_' + name, 'watch/test_' + name + '.c', dependencies: [dep_watch, dep_unit]),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach
# Whole nodes on simulated I/O; dep_node does not link libuv. A node reserves large queues and tables, most of which
# a test never touches: filling each with a pattern makes starts five times as slow. Simulated disks are large too, and
# new for each cluster: in huge pages, where the kernel grants them, they cost half the time. Freed memory is
# kept for the next cluster.
keep_freed_memory = 'glibc.malloc.mmap_threshold=1073741824:glibc.malloc.trim_threshold=1073741824'
node_env = {'CK_FORK': 'no', 'MALLOC_PERTURB_': '0', 'GLIBC_TUNABLES': 'glibc.malloc.hugetlb=1:' + keep_freed_memory}
# A hanging machine needs its own thread; the rest of a simulated cluster runs in one thread.
test(
  'server_apply_hang',
  executable('test_server_apply_hang', 'node/apply/test_hang.c', dependencies: [dep_cluster, dep_unit_threads]),
  suite: 'unit',
  env: node_env,
  timeout: 600,
)
node_tests = {'node': 'node/test_node.c'}
foreach layer, names : {
  'replication': ['catch_up', 'disk', 'fetch', 'leases', 'limits', 'provisional_peers', 'transfer', 'wakeups'],
  'apply': [
    'backfills',
    'cpu_limit',
    'dispute',
    'events',
    'faults',
    'flushes',
    'in_place',
    'lag',
    'progress',
    'readers',
    'reports',
    'snapshot',
    'verification',
    'versions',
  ],
  'requests': [
    'backups',
    'backups_continuous',
    'backups_hosts',
    'clocks',
    'forwards',
    'keys',
    'observers',
    'sessions',
    'ticks',
    'unknown_outcomes',
  ],
  'membership': ['addresses', 'bootstrap', 'copies', 'incarnations', 'members', 'moves', 'repair'],
  'health': ['cluster', 'log_lines', 'measures', 'problems', 'profile', 'quota'],
}
  foreach name : names
    node_tests += {layer + '_' + name: 'node' / layer / 'test_' + name + '.c'}
  endforeach
endforeach
slow_node_tests = [
  'apply_dispute',
  'apply_faults',
  'apply_flushes',
  'apply_progress',
  'apply_reports',
  'apply_snapshot',
  'apply_verification',
  'apply_versions',
  'health_cluster',
  'health_problems',
  'health_quota',
  'membership_bootstrap',
  'membership_members',
  'membership_moves',
  'membership_repair',
  'replication_leases',
  'replication_transfer',
  'requests_backups',
  'requests_backups_continuous',
  'requests_backups_hosts',
  'requests_sessions',
]
foreach name, source : node_tests
  test(
    'server_' + name,
    executable(
      'test_server_' + name,
      source,
      dependencies: [dep_cluster, dep_unit, name == 'replication_fetch' ? dep_own_copy : []],
    ),
    suite: ['unit'] + (name in slow_node_tests ? slow_suites : []),
    env: node_env + cpu_limit['600s'],
    timeout: blocked_timeout,
  )
endforeach
test(
  'server_shutdown',
  executable('test_shutdown', 'test_shutdown.c', '../../../server/shutdown.c', dependencies: dep_unit),
  suite: 'unit',
)

# A node as a process, without clients.
process_env = {'CK_FORK': 'no', 'LOCKSTEP_MACHINES': meson.project_build_root()}
test(
  'server_process',
  executable('test_server_process', 'test_server.c', dependencies: [dep_server, dep_own_copy, dep_unit_threads]),
  depends: machine_kv,
  suite: 'unit',
  env: process_env,
  timeout: 120,
)
test(
  'server_pacer',
  executable('test_server_pacer', 'test_pacer.c', dependencies: [dep_pacer, dep_unit]),
  suite: 'unit',
  env: test_env,
)
api_rig = static_library(
  'api_rig',
  'api/rig.c',
  'api/fake_node.c',
  '../../../server/node/common/problems.c',
  dependencies: [dep_api, dep_unit_threads],
)
foreach name : [
  'access',
  'backlog',
  'call_batch',
  'callers',
  'calls',
  'entities',
  'http',
  'machine',
  'methods',
  'quotas',
  'rehearsals',
  'replies',
  'requests',
  'shards',
  'stream',
  'turns',
  'watch',
]
  test(
    'server_api_' + name,
    executable(
      'test_server_api_' + name,
      'api/test_' + name + '.c',
      link_with: api_rig,
      dependencies: [
        dep_api,
        dep_certificates,
        dep_clock,
        dep_service_machine,
        name in ['access', 'callers', 'shards'] ? dep_unit_threads : dep_unit,
      ],
    ),
    suite: name in ['access', 'shards'] ? ['unit', 'slow'] : 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach
# libprotobuf 22, which followed 3.21, has a rewritten JSON parser.
json_parser_flag = '-DHAS_NEW_JSON_PARSER=@0@'.format(dep_protobuf.version().version_compare('>=4').to_int())
test(
  'server_api_json_process',
  executable(
    'test_json_process',
    'api/test_json_process.c',
    c_args: json_parser_flag,
    dependencies: [dep_api, dep_shapes, dep_statemachine, dep_unit],
  ),
  suite: ['unit', 'slow'],
  env: test_env,
  timeout: 120,
)
dep_json_rig = declare_dependency(
  link_with: [api_rig, lib_transcode],
  dependencies: [
    dep_api,
    dep_certificates,
    dep_clock,
    dep_protobuf,
    dep_service_machine,
    dep_statemachine,
    dep_unit_threads,
  ],
)
test(
  'server_api_json',
  executable('test_server_api_json', 'api/test_json.c', dependencies: dep_json_rig),
  suite: 'unit',
  env: test_env,
  timeout: 120,
)
