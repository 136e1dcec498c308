# SPDX-License-Identifier: Apache-2.0
# The simulator is a program of the machine's author, as the header is: it is installed with it.
lib_simulator = static_library('simulator', 'admin.c', 'audit.c', 'checks.c', 'clients.c', 'clocks.c', 'copies.c', 'machine_changes.c', 'defects.c', 'divergence.c', 'earlier.c', 'faults.c', 'keeper.c', 'leases.c', 'incarnation.c', 'linearizable.c', 'lists.c', 'members.c', 'memory.c', 'notes.c', 'observers.c', 'plan.c',
  'rot.c', 'run.c', 'service.c', 'slow.c', 'trace.c', 'transfers.c', 'health.c', 'watchers.c', 'witness.c', 'workload.c', 'world.c',
  dependencies: [dep_sim_host, dep_client], include_directories: inc)
dep_simulator = declare_dependency(include_directories: inc, link_with: lib_simulator, dependencies: [dep_sim_host, dep_client])
lockstep_sim = executable('lockstep-sim', 'main.c', dependencies: dep_simulator, install: true, export_dynamic: false)
if writes_manuals
  custom_target(output: 'lockstep-sim.1', command: [find_program('manual.sh'), lockstep_sim, meson.project_version()], capture: true,
    install: true, install_dir: get_option('mandir') / 'man1')
endif
if not dep_check.found()
  subdir_done()
endif

test('sim', find_program('short.sh'), args: ['48', lockstep_sim, '--machine', machine_kv], suite: 'sim',
  env: cpu_limit['300s'], timeout: blocked_timeout)
test('sim_slow', find_program('short.sh'), args: ['24', lockstep_sim, '--machine', machine_kv, '--slow'],
  suite: ['sim', 'slow'], env: cpu_limit['300s'], timeout: blocked_timeout)
# A plain machine; kv is a managed one.
test('sim_counter', find_program('short.sh'), args: ['10', lockstep_sim, '--machine', machine_counter], suite: ['sim', 'slow'],
  env: cpu_limit['300s'], timeout: blocked_timeout)
# Machines in two versions, with the number of their seeds.
foreach name, seeds : {'accounts': '16', 'locks': '8'}
  builds = []
  foreach version : ['1', '2']
    builds += shared_module(name + version, 'machines/' + name + '.c', c_args: '-DVERSION=' + version, name_prefix: '',
      dependencies: dep_machine, gnu_symbol_visibility: 'hidden')
  endforeach
  test('sim_' + name, find_program('short.sh'),
    args: [seeds, lockstep_sim, '--machine', builds[0], '--second', builds[1]],
    suite: name == 'locks' ? ['sim', 'slow'] : 'sim', env: cpu_limit['300s'], timeout: blocked_timeout)
endforeach
test('sim_linearizable',
  executable('test_sim_linearizable', 'test_linearizable.c', dependencies: [dep_simulator, dep_unit]),
  suite: 'sim', env: test_env + cpu_limit['60s'], timeout: blocked_timeout)
# Clocks beyond what leases bear, which has to be found.
test('sim_lease', executable('test_sim_lease', 'test_lease.c', dependencies: [dep_simulator, dep_one_thread]), args: machine_kv,
  suite: ['sim', 'slow'], env: cpu_limit['120s'], timeout: blocked_timeout)
# Machines with a mistake, which has to be found.
foreach name : ['borders', 'forgets']
  test('sim_finds_' + name, find_program('finds.sh'),
    args: [lockstep_sim, shared_module(name, 'machines/' + name + '.c', name_prefix: '', include_directories: inc,
      gnu_symbol_visibility: 'hidden'), 'machine replies otherwise at position'],
    suite: ['sim', 'slow'], env: cpu_limit['120s'], timeout: blocked_timeout)
endforeach
