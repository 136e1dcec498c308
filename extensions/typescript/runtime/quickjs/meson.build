# SPDX-License-Identifier: Apache-2.0
# QuickJS with our patches, compiled so that it counts its steps.
quickjs_names = '''
  quickjs.h quickjs.c quickjs-atom.h quickjs-opcode.h cutils.h list.h dtoa.c dtoa.h
  libregexp.c libregexp.h libregexp-opcode.h libunicode.c libunicode.h libunicode-table.h
  builtin-array-fromasync.h builtin-iterator-zip.h builtin-iterator-zip-keyed.h
'''.split()

# glibc's results depend on the CPU and on the release, so replicas could diverge (TS3). Only functions that are exact
# and take constant time, such as floor(), are left to it.
musl_names = '''
  acos.c acosh.c asin.c asinh.c atan.c atan2.c atanh.c cbrt.c cos.c cosh.c exp.c expm1.c fmod.c hypot.c
  log.c log10.c log1p.c log2.c pow.c sin.c sinh.c tan.c tanh.c
  __cos.c __expo2.c __rem_pio2.c __rem_pio2_large.c __sin.c __tan.c
  __math_divzero.c __math_invalid.c __math_oflow.c __math_uflow.c __math_xflow.c
  exp_data.c exp_data.h log_data.c log_data.h log2_data.c log2_data.h pow_data.c pow_data.h libm.h fp_arch.h
'''.split()

find_program('patch')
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
    'musl-names.patch',
    'poll-by-steps.patch',
    'prototype-steps.patch',
    'ropes.patch',
    'shortest-digits.patch',
    'sort-ties.patch',
    'spread-string.patch',
    'stack-frames.patch',
    'utf8-names.patch',
  ],
  output: quickjs_names + musl_names,
  command: [
    find_program('prepare.py'),
    ['--directories', quickjs_directory],
    [musl_directory / 'src/math', musl_directory / 'src/internal', musl_directory / 'arch/generic'],
    ['--patches', '@INPUT@'],
    ['--outputs', '@OUTPUT@'],
  ],
)
dep_quickjs_header = declare_dependency(
  sources: quickjs_sources[0],
  include_directories: include_directories('.', is_system: true),
)

# Every kind of build uses the same flags. The step limit then means the same time in all of them, and they can share
# one library.
if get_option('quickjs_library') != ''
  lib_quickjs = files(get_option('quickjs_library'))
else
  lib_quickjs = static_library(
    'quickjs',
    quickjs_sources,
    include_directories: inc,
    c_args: [
      ['-include', 'extensions/common/counted.h'],
      ['-O2', '-g0', '-w', '-fno-lto', '-fno-sanitize=all', '-ffunction-sections', '-fdata-sections'],
      ['-ffp-contract=off', '-fno-math-errno', '-funsigned-char', '-fwrapv'],
      ['-DNDEBUG', '-D__STDC_NO_ATOMICS__', '-Dhidden='],
    ],
    override_options: ['werror=false', 'warning_level=0', 'optimization=2', 'debug=false'] + separate_objects,
    pic: true,
    gnu_symbol_visibility: 'hidden',
  )
endif
