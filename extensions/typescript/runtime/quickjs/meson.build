# SPDX-License-Identifier: Apache-2.0
# QuickJS with our patches, compiled so that it counts its steps.
quickjs_names = '''
  quickjs.h quickjs.c quickjs-atom.h quickjs-opcode.h cutils.h list.h dtoa.c dtoa.h
  libregexp.c libregexp.h libregexp-opcode.h libunicode.c libunicode.h libunicode-table.h
  builtin-array-fromasync.h builtin-iterator-zip.h builtin-iterator-zip-keyed.h
'''.split()

quickjs_sources = custom_target(
  input: [
    'append-to-local.patch',
    'bigint-comparison.patch',
    'closures-in-loops.patch',
    'cyclic-jumps.patch',
    'date-parser.patch',
    'division-steps.patch',
    'embedding.patch',
    'hangul.patch',
    'hashes.patch',
    'inlining.patch',
    'iterator-depth.patch',
    'poll-by-steps.patch',
    'prototype-steps.patch',
    'ropes.patch',
    'shortest-digits.patch',
    'sort-ties.patch',
    'spread-string.patch',
    'stack-frames.patch',
    'utf8-names.patch',
  ],
  output: quickjs_names,
  command: [
    prepare_counted,
    ['--directories', subproject('quickjs').get_variable('directory')],
    ['--patches', '@INPUT@'],
    ['--outputs', '@OUTPUT@'],
  ],
)
dep_quickjs_header = declare_dependency(
  sources: quickjs_sources[0],
  include_directories: include_directories('.', is_system: true),
)

if get_option('quickjs_library') != ''
  lib_quickjs = files(get_option('quickjs_library'))
else
  lib_quickjs = static_library(
    'quickjs',
    quickjs_sources,
    include_directories: inc,
    c_args: counted_args,
    override_options: counted_options,
    pic: true,
    gnu_symbol_visibility: 'hidden',
  )
endif
