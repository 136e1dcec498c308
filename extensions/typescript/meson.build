# SPDX-License-Identifier: Apache-2.0
assert('common' in extensions, 'extensions/typescript needs extensions/common')

foreach name : ['machine.ts', 'machine.test.ts', 'machine.txt', 'package.json', 'tsconfig.json']
  extension_template_files += files('templates' / name)
endforeach
foreach name : [
  'package.json',
  'backfill.ts',
  'browse.ts',
  'check.ts',
  'host.ts',
  'index.ts',
  'json.ts',
  'keys.ts',
  'pages.ts',
  'plugin.ts',
  'register.mjs',
  'scans.ts',
  'schema.ts',
  'serve.ts',
  'table.ts',
  'testing.ts',
  'upgrade.ts',
]
  extension_package_files += files('lockstep-machine' / name)
endforeach

# Without the engine, build.sh says how to get it.
extension_build_files += files('build.sh')

has_typescript = wants_typescript
summary('TypeScript', has_typescript ? 'yes' : 'no; add -Dtypescript=enabled', section: 'Extensions')
if not has_typescript
  subdir_done()
endif

subdir('runtime')
extension_build_files += files('bundle.mjs', 'globals.js', 'script.h') + custom_target(
  input: [lib_typescript, lib_heap, lib_quickjs, lib_math],
  output: 'engine.o',
  command: [
    prelink,
    '@OUTPUT@',
    'lockstep_typescript_load',
    cc.cmd_array(),
    prelink_args,
    ['-Wl,--start-group', '@INPUT@', '-Wl,--end-group'],
  ],
)
