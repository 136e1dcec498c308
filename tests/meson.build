# SPDX-License-Identifier: Apache-2.0
# Suites: unit, scenario, explore, mutants, conformance, sim, fuzz, powercut, smoke, system. Run one with:
# meson test -C build --suite unit. `./dev test` leaves out the suite system.
# A test is also in the suite slow if its short form takes a second or more, unless its subject is a parser.
# `./dev test` and CI's sanitizers leave out that suite.

# TSan finds races, and there is none in one thread.
threads_alone = get_option('b_sanitize') == 'thread'

# The simulator is installed for the authors of machines, so it is built without check, too.
subdir('support')
if not dep_check.found()
  subdir('model/sim')
  subdir_done()
endif

python3 = import('python').find_installation('/usr/bin/python3')
# Allocations are filled with a pattern, which shows reads of unwritten memory. Huge pages make that cheaper.
test_env = environment({'CK_FORK': 'no', 'MALLOC_PERTURB_': '165', 'GLIBC_TUNABLES': 'glibc.malloc.hugetlb=1'})

subdir('unit')
if not threads_alone
  foreach folder : ['model/shards', 'model/explore', 'model/sim', 'mutants', 'fuzz']
    subdir(folder)
  endforeach
endif
subdir('model/powercut')
subdir('system')
if get_option('b_sanitize') == 'none'
  subdir('bench')
  test('dev', python3, args: files('test_dev.py'), suite: ['unit', 'slow'])
  test('surface', python3, args: [files('releases/surface.py'), meson.project_build_root()], depends: lockstep_exe, suite: 'unit')
  test('version', python3, args: files('../dist/version.py'), suite: 'unit')
  test('calls', python3, args: [files('calls.py'), meson.project_build_root()], depends: lockstep_exe, suite: 'unit')
endif
