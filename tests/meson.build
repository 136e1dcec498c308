# SPDX-License-Identifier: Apache-2.0
# Suites: unit, scenario, explore, mutants, conformance, sim, fuzz, powercut, smoke, system. `./dev test` runs all but the last.
# Run one with: meson test -C build --suite unit

# The simulator is installed for the authors of machines, so it is built without check, too.
subdir('support')
if not dep_check.found()
  subdir('sim')
  subdir_done()
endif

python3 = import('python').find_installation('/usr/bin/python3')
test_env = environment({'CK_FORK': 'no', 'MALLOC_PERTURB_': '165'})

# TSan finds races, and there is none in one thread: its build leaves out what has only one. dep_one_thread sees to it in the
# other builds that it has no more.
threads_alone = get_option('b_sanitize') == 'thread'

subdir('unit')
subdir('entities')
subdir('shards')
if not threads_alone
  subdir('sandbox')
  subdir('scenario')
  subdir('explore')
  subdir('mutants')
  subdir('sim')
  subdir('fuzz')
endif
subdir('conformance')
subdir('powercut')
subdir('system')
if get_option('b_sanitize') == 'none'
  subdir('bench')
  test('dev', python3, args: files('test_dev.py'), suite: 'unit')
  test('node_calls', python3, args: [files('node_calls.py'), lib_node], suite: 'unit')
endif
