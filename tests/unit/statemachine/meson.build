# SPDX-License-Identifier: Apache-2.0
test('statemachine_mailbox', executable('test_statemachine_mailbox', 'test_mailbox.c',
    dependencies: [dep_statemachine, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

foreach name : ['confinement', 'history', 'topics']
  test('statemachine_' + name, executable('test_statemachine_' + name, 'test_' + name + '.c',
      dependencies: [dep_statemachine, dep_unit]),
    suite: 'unit', env: test_env, timeout: 120)
endforeach

test('statemachine_sessions', executable('test_statemachine_sessions', 'test_sessions.c',
    dependencies: [dep_statemachine, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

test('statemachine_keys', executable('test_statemachine_keys', 'test_keys.c',
    dependencies: [dep_statemachine, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

test('statemachine_session_buckets', executable('test_statemachine_session_buckets', 'test_session_buckets.c',
    dependencies: [dep_statemachine, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

test('statemachine_managed_operator', executable('test_statemachine_managed_operator', 'test_managed_operator.c',
    dependencies: [dep_statemachine, dep_direct, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

subdir('plugins')
test('statemachine_plugin', executable('test_statemachine_plugin', 'test_plugin.c',
    dependencies: [dep_statemachine, dep_unit]),
  args: [meson.current_build_dir() / 'plugins'], depends: fixture_modules,
  suite: 'unit', env: test_env, timeout: 60)

test('statemachine_machines', executable('test_statemachine_machines', 'test_machines.c',
    dependencies: [dep_statemachine, dep_direct, dep_threads, dep_unit]),
  args: [machine_counter, machine_kv], suite: 'unit', env: test_env, timeout: 120)

test('statemachine_managed', executable('test_statemachine_managed', 'test_managed.c',
    dependencies: [dep_statemachine, dep_direct, dep_heap, dep_unit]),
  suite: 'unit', env: test_env, timeout: 120)

if not threads_alone
  test('statemachine_etcd_api', executable('test_statemachine_etcd_api', 'test_etcd_api.c',
      dependencies: [dep_etcd_inside, dep_one_thread, dep_unit]),
    suite: 'unit', env: test_env, timeout: 120)
endif

lib_runner_rig = static_library('runner_rig', 'runner_rig.c', dependencies: dep_statemachine)
foreach name : ['runner', 'runner_calls', 'runner_sessions', 'runner_snapshot', 'runner_threads']
  test('statemachine_' + name, executable('test_statemachine_' + name, 'test_' + name + '.c',
      link_with: lib_runner_rig, dependencies: [dep_statemachine, dep_kv_inside, dep_service_machine, dep_unit]),
    suite: 'unit', env: test_env, timeout: 120)
endforeach

test('statemachine_bank', python3,
  args: [files('test_bank.py'), meson.project_source_root(), meson.project_build_root(),
    executable('run_machine', '../../support/run_machine.c', dependencies: [dep_statemachine, dep_direct]),
    find_program('meson').full_path()],
  suite: 'unit', env: {'PYTHONDONTWRITEBYTECODE': '1'}, timeout: 120)
