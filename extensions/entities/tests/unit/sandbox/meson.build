# SPDX-License-Identifier: Apache-2.0
# The tests call `lockstep machine build` when they run, so that building the tree needs none of the sandbox's tools.
links_wasm = run_command(
  'sh',
  '-c',
  'wasm2c --version && echo "int main(void) { return 0; }" | clang --target=wasm32-wasi -x c - -o "$0"',
  meson.current_build_dir() / 'probe.wasm',
  check: false,
).returncode() == 0
if not links_wasm
  test('sandbox', skip_test, args: 'this test needs wabt, and a clang that links for wasm32-wasi', suite: 'unit')
  subdir_done()
endif

dep_builder = declare_dependency(
  dependencies: [dep_zoo, dep_unit],
  sources: 'builder.c',
  compile_args: ['-DSOURCE="' + meson.project_source_root() + '"', '-DBUILD="' + meson.project_build_root() + '"'],
)
test(
  'sandbox',
  executable('test_sandbox', 'test_sandbox.c', dependencies: dep_builder),
  depends: lockstep_exe,
  suite: ['unit', 'slow'],
  env: test_env,
  timeout: 300,
)
# This test spends its time in compilers, where a sanitizer finds nothing.
if get_option('b_sanitize') == 'none'
  test(
    'sandbox_languages',
    executable('test_sandbox_languages', 'test_languages.c', dependencies: dep_builder),
    depends: lockstep_exe,
    suite: 'extended',
    env: test_env,
    timeout: 600,
  )
endif
