# SPDX-License-Identifier: Apache-2.0
if get_option('b_sanitize') == 'none' # sanitizer builds omit some of the tests that detect mutants
  test(
    'mutants_apply',
    python3,
    args: [files('run.py'), '--check', meson.project_build_root()],
    suite: 'mutants',
    timeout: 60,
  )
endif
