# SPDX-License-Identifier: Apache-2.0
machines_directory = get_option('prefix') / get_option('libdir') / 'lockstep' / 'machines'

subdir('entities')
subdir('managed')
lib_statemachine = static_library('statemachine', 'runner/runner.c', 'runner/calls.c', 'runner/events.c', 'runner/snapshot.c', 'runner/channel.c',
  'runner/confinement.c', 'runner/keys.c', 'runner/mailbox.c', 'runner/metrics.c', 'runner/plugin.c', 'runner/sessions.c', 'runner/spool.c',
  'runner/service_table.c', 'runner/step.c', 'tree.c', entities_sources, managed_sources,
  c_args: '-DLOCKSTEP_MACHINES_DIRECTORY="' + machines_directory + '"',
  dependencies: [dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp], include_directories: inc)
dep_statemachine = declare_dependency(include_directories: inc, link_with: lib_statemachine,
  dependencies: [dep_base, dep_proto, dep_storage, dep_xxhash, dep_threads, dep_dl, dep_seccomp])

subdir('machines')
