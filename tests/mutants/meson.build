# SPDX-License-Identifier: Apache-2.0
if get_option('b_sanitize') == 'none' # sanitizer builds omit some of the tests that detect mutants
  # A build without an optional part lacks that part's tests, so it cannot tell whether a finder's name is wrong.
  has_every_test = has_every_extension and has_sql and has_grpc and links_wasm
  test(
    'mutants_check',
    python3,
    args: [files('run.py'), '--check'] + (has_every_test ? ['--tests-of', meson.project_build_root()] : []),
    suite: ['mutants', 'slow'],
    timeout: 60,
  )
endif
