# SPDX-License-Identifier: Apache-2.0
# What a machine's author needs: the headers, and the flags to compile with.
machines_directory = get_option('prefix') / get_option('libdir') / 'lockstep' / 'machines'
machine_headers = files('../include/lockstep/machine.h', '../include/lockstep/entity.h', '../include/lockstep/layout.h',
  '../include/lockstep/state.h', '../include/lockstep/service.h', '../include/lockstep/wire.h', '../include/lockstep/errors.h')
install_headers(machine_headers, subdir: 'lockstep')
import('pkgconfig').generate(
  name: 'lockstep-machine',
  filebase: 'lockstep-machine',
  description: 'The plugin ABI of lockstep: replicated state machines in C',
  extra_cflags: ['-ffp-contract=off'],
  variables: ['machinesdir=${libdir}/lockstep/machines'])

subdir('entities')
subdir('managed')
lib_statemachine = static_library('statemachine', 'runner.c', 'runner_calls.c', 'runner_events.c', 'runner_snapshot.c', 'channel.c',
  'confinement.c', 'history.c', 'keys.c', 'mailbox.c', 'metrics.c', 'name_log.c', 'plugin.c', 'prefix_tree.c', 'sessions.c', 'spool.c',
  'service_table.c', 'step.c', 'topics.c', 'tree.c', entities_sources, managed_sources,
  c_args: '-DLOCKSTEP_MACHINES_DIRECTORY="' + machines_directory + '"',
  dependencies: [dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp], include_directories: inc)
dep_statemachine = declare_dependency(include_directories: inc, link_with: lib_statemachine,
  dependencies: [dep_base, dep_proto, dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp])

subdir('machines')
subdir('sandbox')
