# SPDX-License-Identifier: Apache-2.0
dep_items_rig = declare_dependency(
  link_with: static_library('items_rig', 'items_rig.c', dependencies: [dep_statemachine, dep_direct, dep_unit]),
  dependencies: [dep_direct, dep_unit],
)
foreach name, dependencies : {
  'comparison': [dep_shapes, dep_unit],
  'confinement': dep_unit,
  'key_text': dep_unit,
  'keys': dep_unit,
  'mailbox': dep_unit_threads,
  'managed': [
    declare_dependency(sources: ['script_rig.c', 'test_managed_budget.c', 'test_managed_work.c']),
    dep_direct,
    dep_heap,
    dep_unit,
  ],
  'layers': [dep_heap, dep_sim, dep_unit, declare_dependency(link_args: '-Wl,--wrap=sstable_at,--wrap=sstable_seek')],
  'managed_feed': [dep_direct, dep_unit],
  'managed_indexes': dep_items_rig,
  'managed_json': [dep_shapes, dep_unit],
  'managed_messages': [dep_direct, dep_shapes, dep_unit],
  'managed_operator': [dep_direct, dep_unit],
  'managed_pages': [dep_direct, dep_unit],
  'managed_scans': dep_items_rig,
  'managed_table_model': dep_items_rig,
  'managed_tables': [dep_direct, dep_unit],
  'managed_tokens': [dep_crypto, dep_direct, dep_unit],
  'managed_traps': [dep_direct, dep_unit],
  'memtable': [dep_heap, dep_unit, declare_dependency(link_args: '-Wl,--wrap=madvise')],
  'memtable_threads': dep_unit_threads,
  'session_buckets': dep_unit,
  'sessions': dep_unit,
  'tree': [dep_kv_inside, dep_unit],
}
  test(
    'statemachine_' + name,
    executable(
      'test_statemachine_' + name,
      'test_' + name + '.c',
      dependencies: [dep_statemachine, dependencies],
      override_options: ['unity=off'], # each file has its own fixture
    ),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach

subdir('plugins')
test(
  'statemachine_plugin',
  executable('test_statemachine_plugin', 'test_plugin.c', dependencies: [dep_statemachine, dep_unit]),
  args: [meson.current_build_dir() / 'plugins'],
  depends: fixture_modules,
  suite: 'unit',
  env: test_env,
  timeout: 60,
)

test(
  'statemachine_machines',
  executable(
    'test_statemachine_machines',
    'test_machines.c',
    dependencies: [dep_statemachine, dep_direct, dep_unit_threads],
  ),
  args: [machine_counter, machine_kv],
  suite: 'unit',
  env: test_env,
  timeout: 120,
)

lib_runner_rig = static_library('runner_rig', 'runner_rig.c', dependencies: dep_statemachine)
foreach name : [
  'runner',
  'runner_calls',
  'runner_profile',
  'runner_readers',
  'runner_sessions',
  'runner_snapshot',
  'runner_tables',
  'runner_threads',
]
  test(
    'statemachine_' + name,
    executable(
      'test_statemachine_' + name,
      'test_' + name + '.c',
      link_with: lib_runner_rig,
      dependencies: [
        dep_statemachine,
        dep_kv_inside,
        dep_service_machine,
        name in ['runner_readers', 'runner_threads'] ? dep_unit_threads : dep_unit,
      ],
    ),
    suite: 'unit',
    env: test_env,
    timeout: 120,
  )
endforeach

test(
  'statemachine_bank',
  python3,
  args: [
    files('test_bank.py'),
    meson.project_source_root(),
    meson.project_build_root(),
    executable(
      'run_machine',
      '../../support/run_machine.c',
      dependencies: [dep_statemachine, dep_direct, dep_one_thread],
    ),
    find_program('meson').full_path(),
  ],
  suite: ['unit'] + slow_suites,
  env: {'PYTHONDONTWRITEBYTECODE': '1'},
  timeout: 120,
)
