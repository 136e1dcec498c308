# SPDX-License-Identifier: Apache-2.0
# These files are embedded in the binary: the package for `machine new`, and the others for `machine build`.
typescript_package = []
foreach name : [
  'package.json',
  'host.ts',
  'index.ts',
  'json.ts',
  'keys.ts',
  'serve.ts',
  'table.ts',
  'testing.ts',
  'upgrade.ts',
]
  typescript_package += files('lockstep-machine' / name)
endforeach

typescript_files = []
if has_typescript
  lib_typescript = static_library(
    'typescript',
    'engine.c',
    'heap.c',
    'host.c',
    'random.c',
    include_directories: inc,
    pic: true,
    gnu_symbol_visibility: 'hidden',
  )
  typescript_math = custom_target(
    output: 'math.o',
    command: [find_program('math.sh'), '@OUTPUT@', musl_archive, cc.cmd_array()],
  )
  typescript_files = files('bundle.mjs', 'globals.js', 'script.h') + custom_target(
    input: [lib_typescript, typescript_math],
    output: 'engine.o',
    command: [
      find_program('../prelink.sh'),
      '@OUTPUT@',
      'lockstep_typescript_load',
      cc.cmd_array(),
      prelink_args,
      '@INPUT@',
      quickjs_archive,
    ],
  )
endif
