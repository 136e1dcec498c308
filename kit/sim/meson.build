# SPDX-License-Identifier: Apache-2.0
# The simulated disk, key-value store and network. The code above them is the real code.
dep_sim = declare_dependency(
  include_directories: inc,
  dependencies: [dep_base, dep_storage],
  link_with: static_library(
    'sim',
    'host/sim_disk.c',
    'host/sim_kv.c',
    'host/sim_link.c',
    'host/sim_net.c',
    dependencies: [dep_base, dep_storage],
    include_directories: inc,
  ),
)
# Whole nodes on simulated hosts.
dep_sim_host = declare_dependency(
  include_directories: inc,
  dependencies: [dep_sim, dep_node],
  link_with: static_library(
    'sim_host',
    'host/sim_host.c',
    'host/sim_process.c',
    dependencies: [dep_sim, dep_node],
    include_directories: inc,
  ),
)

# The simulator is installed, because users test their own state machines with it.
lib_simulator = static_library(
  'simulator',
  'admin.c',
  'call_lines.c',
  'checks.c',
  'clients.c',
  'clocks.c',
  'clones.c',
  'copies.c',
  'corruption.c',
  'corruption_target.c',
  'machine_changes.c',
  'defects.c',
  'divergence.c',
  'failover.c',
  'faults.c',
  'keeper.c',
  'stubs.c',
  'leases.c',
  'incarnation.c',
  'inspection.c',
  'linearizable.c',
  'members.c',
  'moves.c',
  'memory.c',
  'nodes.c',
  'observers.c',
  'overload.c',
  'plan.c',
  'run.c',
  'scheduler.c',
  'service.c',
  'slow.c',
  'staging.c',
  'stale_copy.c',
  'step_digest.c',
  'sustained.c',
  'trace.c',
  'truncation.c',
  'health.c',
  'watchers.c',
  'witness.c',
  'workload.c',
  'world.c',
  dependencies: [dep_sim_host, dep_client, dep_pacer],
  include_directories: inc,
)
dep_simulator = declare_dependency(
  include_directories: inc,
  link_with: lib_simulator,
  dependencies: [dep_sim_host, dep_client, dep_pacer],
)
# The command line. The tests link it with their hooks, into a second program.
dep_sim_program = declare_dependency(
  link_with: static_library('sim_program', 'program.c', dependencies: dep_simulator),
  dependencies: dep_simulator,
)
lockstep_sim = executable('lockstep-sim', 'main.c', dependencies: dep_sim_program, install: true, export_dynamic: false)
if writes_manuals
  custom_target(
    output: 'lockstep-sim.1',
    command: [find_program('manual.sh'), lockstep_sim, meson.project_version()],
    capture: true,
    install: true,
    install_dir: get_option('mandir') / 'man1',
  )
endif
