# SPDX-License-Identifier: Apache-2.0
# These files are embedded in the binary: the package for `machine new`, and the others for `machine build`.
typescript_package = []
foreach name : [
  'package.json',
  'backfill.ts',
  'browse.ts',
  'check.ts',
  'host.ts',
  'index.ts',
  'json.ts',
  'keys.ts',
  'plugin.ts',
  'register.mjs',
  'schema.ts',
  'serve.ts',
  'table.ts',
  'testing.ts',
  'upgrade.ts',
]
  typescript_package += files('lockstep-machine' / name)
endforeach

typescript_files = []
if has_typescript
  subdir('quickjs')
  lib_typescript = static_library(
    'typescript',
    'date.c',
    'decode.c',
    'encode.c',
    'engine.c',
    'heap.c',
    'host.c',
    'random.c',
    'steps.c',
    include_directories: inc,
    dependencies: dep_quickjs_header,
    override_options: ['optimization=2'] + separate_objects,
    pic: true,
    gnu_symbol_visibility: 'hidden',
  )
  typescript_files = files('bundle.mjs', 'globals.js', 'script.h') + custom_target(
    input: [lib_typescript, lib_quickjs],
    output: 'engine.o',
    command: [
      find_program('../prelink.sh'),
      '@OUTPUT@',
      'lockstep_typescript_load',
      cc.cmd_array(),
      prelink_args,
      ['-Wl,--start-group', '@INPUT@', '-Wl,--end-group'],
    ],
  )
endif
