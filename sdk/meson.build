# SPDX-License-Identifier: Apache-2.0
# What a machine's author needs: the headers, the runtimes, and the flags to compile with.
machine_headers = []
foreach name : ['machine', 'entity', 'layout', 'state', 'service', 'wire', 'errors']
  machine_headers += files('include/lockstep' / name + '.h')
endforeach
install_headers(machine_headers, subdir: 'lockstep')

runtime_objects = []
prelink_args = get_option('b_lto') ? ['-flto'] + cc.get_supported_arguments('-flinker-output=nolto-rel') : []
foreach name : ['managed', 'entities']
  runtime_objects += custom_target(input: [lib_runtime, lib_pb, lib_base], output: name + '.o',
    command: [find_program('prelink.sh'), '@OUTPUT@', 'lockstep_' + name + '_load', cc.cmd_array(), prelink_args, '@INPUT@'])
endforeach
lib_machine = static_library('lockstep-machine', runtime_objects, include_directories: 'include', install: true)
dep_machine = declare_dependency(include_directories: inc, link_with: lib_machine, compile_args: '-ffp-contract=off')

import('pkgconfig').generate(lib_machine,
  name: 'lockstep-machine',
  filebase: 'lockstep-machine',
  description: 'The plugin ABI of lockstep: replicated state machines in C',
  extra_cflags: ['-ffp-contract=off'],
  variables: ['machinesdir=${libdir}/lockstep/machines'])

subdir('rust')
subdir('sandbox')
subdir('typescript')
