# SPDX-License-Identifier: Apache-2.0
# The TypeScript engine and the SQL runtime need a download and take long to compile, so they are built only on request.
# A request for one also counts for the other, unless that is disabled.
typescript_option = get_option('typescript').disable_auto_if(not get_option('sql').enabled())
sql_option = get_option('sql').disable_auto_if(not get_option('typescript').enabled())
wants_typescript = 'typescript' in extensions and typescript_option.allowed()
wants_sql = 'sql' in extensions and sql_option.allowed()
if not wants_typescript and not wants_sql
  subdir_done()
endif

lib_heap = static_library(
  'heap_and_steps',
  'heap.c',
  'steps.c',
  include_directories: inc,
  override_options: ['optimization=2'] + separate_objects,
  pic: true,
  gnu_symbol_visibility: 'hidden',
)

# For third-party code that counts its steps. Every kind of build uses the same flags. The step limit then means the
# same time in all of them, and they can share one library.
find_program('patch')
prepare_counted = find_program('prepare.py')
counted_args = [
  ['-include', 'extensions/common/counted.h'],
  ['-O2', '-g0', '-w', '-fno-lto', '-fno-sanitize=all', '-ffunction-sections', '-fdata-sections'],
  ['-ffp-contract=off', '-fno-math-errno', '-funsigned-char', '-fwrapv'],
  ['-DNDEBUG', '-D__STDC_NO_ATOMICS__', '-Dhidden='],
]
counted_options = ['werror=false', 'warning_level=0', 'optimization=2', 'debug=false'] + separate_objects

# glibc's results depend on the CPU and on the release, so replicas could diverge (TS3). Only functions that are exact
# and take constant time, such as floor(), are left to it.
musl_names = '''
  acos.c acosh.c asin.c asinh.c atan.c atan2.c atanh.c cbrt.c cos.c cosh.c exp.c expm1.c fmod.c hypot.c
  log.c log10.c log1p.c log2.c pow.c sin.c sinh.c tan.c tanh.c
  __cos.c __expo2.c __rem_pio2.c __rem_pio2_large.c __sin.c __tan.c
  __math_divzero.c __math_invalid.c __math_oflow.c __math_uflow.c __math_xflow.c
  exp_data.c exp_data.h log_data.c log_data.h log2_data.c log2_data.h pow_data.c pow_data.h libm.h fp_arch.h
'''.split()

musl_directory = subproject('musl').get_variable('directory')
lib_math = static_library(
  'math',
  custom_target(
    input: 'musl-names.patch',
    output: musl_names,
    command: [
      prepare_counted,
      ['--directories', musl_directory / 'src/math', musl_directory / 'src/internal', musl_directory / 'arch/generic'],
      ['--patches', '@INPUT@'],
      ['--outputs', '@OUTPUT@'],
    ],
  ),
  include_directories: inc,
  c_args: counted_args,
  override_options: counted_options,
  pic: true,
  gnu_symbol_visibility: 'hidden',
)
