# SPDX-License-Identifier: Apache-2.0
subdir('watch')
subdir('pacer')
subdir('node')

# Tests replace this file at link time, so it must not share an object with its callers.
lib_json_process = static_library('json_process', 'transcoder/json_process.c', dependencies: dep_statemachine)

subdir('api')
subdir('shards')

# --git-dir keeps git from finding another repository above unpacked sources. A source archive has the file .commit.
build_c = vcs_tag(
  input: 'build.c.in',
  output: 'build.c',
  fallback: 'unknown',
  command: [
    'sh',
    '-c',
    '(cat "$0/.commit" || git --git-dir="$0/.git" rev-parse HEAD) 2>/dev/null | cut -c -12 | grep .',
    meson.project_source_root(),
  ],
)

# The process around a node and its client port.
lib_server = static_library(
  'server',
  build_c,
  'notify.c',
  'server.c',
  'shutdown.c',
  'config/credentials.c',
  'config/digests.c',
  'config/file_stamp.c',
  'config/folders.c',
  'config/member_reload.c',
  'config/memory_plan.c',
  'config/options.c',
  'config/options_display.c',
  'config/options_errors.c',
  'config/options_file.c',
  'config/options_paths.c',
  'config/options_values.c',
  'config/settings.c',
  'host/host.c',
  'host/system.c',
  'log/diagnostics.c',
  'log/log_capture.c',
  'loop/busy_poll.c',
  'loop/loop.c',
  'loop/threads.c',
  'processes/crash_loop.c',
  'processes/crashes.c',
  'processes/machine_process.c',
  'processes/oom_guard.c',
  'processes/processes.c',
  'processes/relay_process.c',
  c_args: '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  include_directories: inc,
  dependencies: [dep_node, dep_api, dep_uv],
  override_options: cold_code,
)
dep_server = declare_dependency(
  include_directories: inc,
  link_with: lib_server,
  dependencies: [dep_node, dep_api, dep_uv],
)
