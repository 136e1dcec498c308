# SPDX-License-Identifier: Apache-2.0
if get_option('b_sanitize') == 'none' # the other builds lack some of the finders
  test(
    'mutants_apply',
    python3,
    args: [files('run.py'), '--check', meson.project_build_root()],
    suite: 'mutants',
    timeout: 60,
  )
endif
