# SPDX-License-Identifier: Apache-2.0
# Suites: unit, scenario, explore, mutants, conformance, sim, fuzz, powercut, smoke, system, extended. Run one with:
# meson test -C build --suite unit. `./dev test` leaves out the suite system.
# A test is also in the suite slow if its short form takes much more than a second. `./dev test` leaves out that suite.
# CI leaves out the suite extended, which `./dev test long` runs.

# A plain `meson test` runs the same quick set as `./dev test`; `--setup all` reaches every test, at its normal length.
add_test_setup(
  'quick',
  is_default: true,
  exclude_suites: ['system', 'slow', 'extended'],
  env: {'LOCKSTEP_SHORT': '1'},
  timeout_multiplier: 3,
)
add_test_setup('all', timeout_multiplier: 3)

# A test whose tools are missing is replaced by this program, so that it is reported as skipped.
skip_test = find_program('skip.sh')

# The suites of a slow test whose subject is not a parser. CI runs such a test only without ASan.
slow_suites = get_option('b_sanitize').contains('address') ? ['slow', 'extended'] : ['slow']

# TSan finds races, and there is none in one thread.
threads_alone = get_option('b_sanitize') == 'thread'

if not dep_check.found()
  test('all', skip_test, args: 'the tests need the library check, and -Dtests=enabled')
  subdir_done()
endif

subdir('support')

python3 = import('python').find_installation('/usr/bin/python3')
# Allocations are filled with a pattern, which shows reads of unwritten memory. Huge pages make that cheaper.
test_env = {'CK_FORK': 'no', 'MALLOC_PERTURB_': '165', 'GLIBC_TUNABLES': 'glibc.malloc.hugetlb=1'}

# A test that only computes must not fail because other processes have the CPU. It adds one of these limits to its
# environment, which tests/timed enforces. meson's wall-clock timeout then only ends such a test if it blocks.
cpu_limit = {}
foreach seconds : ['30', '60', '120', '240', '300', '600']
  cpu_limit += {seconds + 's': {'LOCKSTEP_CPU_SECONDS': seconds}}
endforeach
blocked_timeout = 1500

grpc_python_plugin = find_program('grpc_python_plugin', required: false)
has_grpc = (
  grpc_python_plugin.found()
  and run_command(python3, '-c', 'import grpc, google.protobuf', check: false).returncode() == 0
)
without_grpc = 'this test needs grpc_python_plugin, and the Python modules grpcio and protobuf'

has_every_extension = extensions == known_extensions

subdir('unit')
if not threads_alone
  foreach folder : ['model/explore', 'model/sim']
    subdir(folder)
  endforeach
endif
subdir('model/powercut')

# The top meson.build enters fuzz/, mutants/, system/ and bench/, after the tests of the extensions.
if get_option('b_sanitize') == 'none'
  test('dev', python3, args: files('test_dev.py'), suite: ['unit', 'slow'], timeout: 120)
  test(
    'surface',
    python3,
    args: [files('releases/surface.py'), meson.project_build_root()] + (has_every_extension ? [] : ['--partial']),
    depends: lockstep_exe,
    suite: 'unit',
  )
  test('version', python3, args: files('../tools/dist/version.py'), suite: 'unit')
  if get_option('unity') == 'off'
    test(
      'calls',
      python3,
      args: [files('calls.py'), meson.project_build_root()],
      depends: [lockstep_exe, lockstep_sim],
      suite: 'unit',
    )
  endif
endif
