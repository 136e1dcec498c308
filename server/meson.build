# SPDX-License-Identifier: Apache-2.0
subdir('watch')
subdir('pacer')
subdir('node')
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
  'busy_poll.c',
  'crashes.c',
  'credentials.c',
  'diagnostics.c',
  'digests.c',
  'file_stamp.c',
  'host.c',
  'folders.c',
  'log_capture.c',
  'loop.c',
  'machine_process.c',
  'member_reload.c',
  'memory_plan.c',
  'notify.c',
  'oom_guard.c',
  'options.c',
  'processes.c',
  'relay_process.c',
  'server.c',
  'crash_loop.c',
  'shutdown.c',
  'system.c',
  'threads.c',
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
