# SPDX-License-Identifier: Apache-2.0
# What a machine's author needs: the headers, and the flags to compile with.
machine_headers = []
foreach name : ['machine', 'entity', 'layout', 'state', 'service', 'wire', 'errors']
  machine_headers += files('include/lockstep' / name + '.h')
endforeach
install_headers(machine_headers, subdir: 'lockstep')
import('pkgconfig').generate(
  name: 'lockstep-machine',
  filebase: 'lockstep-machine',
  description: 'The plugin ABI of lockstep: replicated state machines in C',
  extra_cflags: ['-ffp-contract=off'],
  variables: ['machinesdir=${libdir}/lockstep/machines'])

subdir('rust')
subdir('sandbox')
