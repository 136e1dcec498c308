# SPDX-License-Identifier: Apache-2.0
sim_short = find_program('short.sh')

# The clients and checks for the accounts, the locks and the indexes, and the simulator that has them as its hooks.
dep_audit = declare_dependency(
  link_with: static_library(
    'audit',
    'audit/audit.c',
    'audit/counts.c',
    'audit/lines.c',
    'audit/lists.c',
    'audit/notes.c',
    'audit/phases.c',
    'audit/query_time.c',
    'audit/table_checks.c',
    'audit/transfers.c',
    dependencies: dep_simulator,
  ),
  dependencies: dep_simulator,
)
audited_sim = executable('audited-sim', 'audit/main.c', dependencies: [dep_audit, dep_sim_program])

# The two longest tests start early, so that they do not run alone at the end.
test(
  'sim',
  sim_short,
  args: ['48', lockstep_sim, '--machine', machine_kv],
  suite: 'sim',
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
  priority: 1,
)
test(
  'sim_slow',
  sim_short,
  args: ['12', lockstep_sim, '--machine', machine_kv, '--slow'],
  suite: ['sim'] + slow_suites,
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
  priority: 1,
)
test(
  'sim_sustained',
  lockstep_sim,
  args: ['--machine', machine_kv, '--sustained', '--seeds', '2'],
  suite: ['sim'] + slow_suites,
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
)
test(
  'sim_overload',
  lockstep_sim,
  args: ['--machine', machine_kv, '--overload', '--seeds', '8'],
  suite: ['sim'] + slow_suites,
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
)
# A plain state machine, because kv covers only the managed kind.
test(
  'sim_counter',
  sim_short,
  args: ['10', lockstep_sim, '--machine', machine_counter],
  suite: ['sim'] + slow_suites,
  env: cpu_limit['300s'],
  timeout: blocked_timeout,
)
# State machines that have two versions, each with its number of seeds.
foreach name, seeds : {'backfill': '3', 'indexes': '4', 'locks': '8'}
  builds = []
  foreach version : ['1', '2']
    builds += shared_module(
      name + version,
      'machines/' + name + '.c',
      c_args: '-DVERSION=' + version,
      name_prefix: '',
      dependencies: dep_machine,
      gnu_symbol_visibility: 'hidden',
    )
  endforeach
  test(
    'sim_' + name,
    sim_short,
    args: [seeds, audited_sim, '--machine', builds[0], '--second', builds[1]],
    suite: ['sim'] + slow_suites,
    env: cpu_limit['300s'],
    timeout: blocked_timeout,
  )
endforeach
foreach name : ['linearizable', 'transfers']
  test(
    'sim_' + name,
    executable('test_sim_' + name, 'test_' + name + '.c', dependencies: [dep_audit, dep_unit]),
    suite: 'sim',
    env: test_env + cpu_limit['60s'],
    timeout: blocked_timeout,
  )
endforeach
# The simulator must detect a violation when clocks drift more than leases tolerate.
test(
  'sim_lease',
  executable('test_sim_lease', 'test_lease.c', dependencies: [dep_simulator, dep_one_thread]),
  args: machine_kv,
  suite: ['sim', 'extended'],
  env: cpu_limit['120s'],
  timeout: blocked_timeout,
)
# The simulator must detect the deliberate bugs in these state machines.
foreach name : ['borders', 'forgets']
  test(
    'sim_finds_' + name,
    find_program('finds.sh'),
    args: [
      lockstep_sim,
      shared_module(
        name,
        'machines/' + name + '.c',
        name_prefix: '',
        include_directories: inc,
        gnu_symbol_visibility: 'hidden',
      ),
      'machine replies differently at position',
    ],
    suite: ['sim'] + slow_suites,
    env: cpu_limit['120s'],
    timeout: blocked_timeout,
  )
endforeach
