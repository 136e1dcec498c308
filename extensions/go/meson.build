# SPDX-License-Identifier: Apache-2.0
# Everything here is source that the author's Go compiles, so building lockstep needs no Go.
go_module_files = files(
  'lockstep/call.go',
  'lockstep/doc.go',
  'lockstep/errors.go',
  'lockstep/fatal.c',
  'lockstep/fatal.go',
  'lockstep/go.mod',
  'lockstep/hangs.go',
  'lockstep/index.go',
  'lockstep/key.go',
  'lockstep/load.go',
  'lockstep/machine.go',
  'lockstep/memory.go',
  'lockstep/protobuf.go',
  'lockstep/scan.go',
  'lockstep/service.go',
  'lockstep/shim.c',
  'lockstep/shim.h',
  'lockstep/table.go',
  'lockstep/tx.go',
  'lockstep/view.go',
)
go_testing_files = files(
  'lockstep/locksteptest/calls.go',
  'lockstep/locksteptest/machine.go',
  'lockstep/locksteptest/process.go',
)

extension_build_files += go_module_files + go_testing_files + files(
  'build.sh',
  'determinism/findings.go',
  'determinism/formats.go',
  'determinism/idioms.go',
  'determinism/main.go',
  'determinism/marshalling.go',
  'determinism/reachable.go',
  'determinism/rules.go',
)

foreach name : ['Makefile', 'bank.go', 'bank.proto', 'bank.txt', 'bank_test.go', 'go.mod']
  extension_template_files += files('templates' / name)
endforeach

# This copy is for builds without `lockstep machine build`.
install_data(go_module_files, install_dir: shared_directory / 'go', install_tag: 'devel')
install_data(go_testing_files, install_dir: shared_directory / 'go/locksteptest', install_tag: 'devel')
