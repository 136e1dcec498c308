# SPDX-License-Identifier: Apache-2.0
# Because this file exists, meson creates sdk/include in the build directory. The uninstalled .pc files name that
# directory, and CMake rejects an include directory that is missing.
machine_headers = []
foreach name : ['machine', 'entity', 'layout', 'state', 'service', 'table', 'wire', 'errors']
  machine_headers += files('lockstep' / name + '.h')
endforeach
machine_headers += files('lockstep/state.hpp', 'lockstep/table.hpp', 'lockstep/exception.hpp', 'lockstep/readable.hpp')
install_headers(machine_headers, subdir: 'lockstep')
