# SPDX-License-Identifier: Apache-2.0
# Power cuts on real files. The recorder is preloaded, so it sees the system calls of both the binary and its
# libraries. It is never built with sanitizers.
recorder = shared_module(
  'recorder',
  'recorder.c',
  name_prefix: '',
  include_directories: inc,
  dependencies: dep_threads,
  override_options: ['b_sanitize=none', 'b_lundef=true'],
)
cut = executable('cut', 'cut.c', 'medium.c', dependencies: dep_base, include_directories: inc)

if not threads_alone
  powercut = executable(
    'powercut',
    'powercut.c',
    'medium.c',
    'truncate.c',
    dependencies: [dep_storage, dep_store, dep_exerciser, dep_unit],
    include_directories: inc,
  )
  powercut_env = environment({'LD_PRELOAD': recorder.full_path(), 'MALLOC_PERTURB_': '165'})
  test('powercut', powercut, suite: 'powercut', env: powercut_env, depends: recorder, timeout: 240)
  # The canary is found from any first seed; from this one it takes few images.
  test(
    'powercut_canary',
    powercut,
    args: ['--canary', '--first-seed', '6'],
    suite: ['powercut'] + slow_suites,
    env: powercut_env,
    depends: recorder,
    timeout: 120,
  )
endif
