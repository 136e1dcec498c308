# SPDX-License-Identifier: Apache-2.0
# A model of the shards' messages and moves. The same run shows that each planted bug is found.
shards_model_exe = executable('shards', 'shards.c', explore_intern, dependencies: dep_base)
if get_option('b_sanitize') == 'none'
  test(
    'shards_model_short',
    shards_model_exe,
    args: '--short',
    suite: ['explore', 'extended'],
    env: cpu_limit['120s'],
    timeout: blocked_timeout,
  )
  test(
    'marks_model',
    executable('marks', 'marks.c', explore_intern, dependencies: dep_base),
    suite: ['explore', 'extended'],
    env: cpu_limit['120s'],
    timeout: blocked_timeout,
  )
endif
