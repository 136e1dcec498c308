# SPDX-License-Identifier: Apache-2.0
explore_intern = files('intern.c')
explore_exe = executable('explore', 'explore.c', 'local.c', 'intern.c', dependencies: [dep_raft, dep_show])
test('explore_short', explore_exe, args: '--short', suite: 'explore', env: cpu_limit['120s'], timeout: blocked_timeout)
# The search must find planted bugs: a disk that loses votes, and a disk that loses flushed entries.
foreach plant : ['vote', 'flush']
  test(
    'explore_finds_a_lost_' + plant,
    explore_exe,
    args: ['--short', '--plant', plant],
    suite: 'explore',
    env: cpu_limit['120s'],
    timeout: blocked_timeout,
  )
endforeach
# An incomplete exploration must fail.
test(
  'explore_not_to_its_end',
  explore_exe,
  args: ['--run', 'two-terms', '--states-max', '1000'],
  suite: 'explore',
  should_fail: true,
  env: cpu_limit['30s'],
  timeout: blocked_timeout,
)

# The ring's writer and readers: the real code, built so that its accesses to shared words are steps of the search.
ring_exe = executable(
  'ring',
  'ring.c',
  'steps.c',
  files(
    '../../../storage/log/ring.c',
    '../../../storage/shared_ring/ring_reader.c',
    '../../../storage/shared_ring/ring_segment.c',
  ),
  c_args: '-DRING_STEPPED',
  dependencies: [dep_proto, dep_entries, dep_one_thread, dep_own_copy],
  override_options: separate_objects,
)
test(
  'ring_short',
  ring_exe,
  args: '--short',
  suite: ['explore', 'slow'],
  env: cpu_limit['120s'],
  timeout: blocked_timeout,
)
# The search must find planted bugs: sleeping without a second look, and checking for sleepers too early.
foreach plant : ['doorbell-before-publish', 'flag-after-look']
  test(
    'ring_finds_' + plant,
    ring_exe,
    args: ['--short', '--run', 'sleep', '--plant', plant],
    suite: ['explore', 'slow'],
    should_fail: true,
    env: cpu_limit['60s'],
    timeout: blocked_timeout,
  )
endforeach

# A model of the decision to skip a command (X5). The same run shows that each weaker form of the rule is unsafe.
skip_exe = executable('skip', 'skip.c', 'intern.c', dependencies: dep_base)
if get_option('b_sanitize') == 'none' # the model runs no code of the product
  test(
    'skip_short',
    skip_exe,
    args: '--short',
    suite: ['explore', 'extended'],
    env: cpu_limit['120s'],
    timeout: blocked_timeout,
  )
endif
