# SPDX-License-Identifier: Apache-2.0
lib_kit = static_library(
  'kit',
  'harness/child_main.c',
  'harness/child_process.c',
  'harness/debugger.c',
  'harness/guard.c',
  'harness/lender.c',
  'harness/shared_position.c',
  'harness/message.c',
  'replay/backup_replay.c',
  'replay/event_replay.c',
  'replay/seek.c',
  'replay/tables.c',
  'testing/calls.c',
  'testing/delays.c',
  'testing/extremes.c',
  'testing/filler.c',
  'testing/limits.c',
  'testing/lint.c',
  'testing/probes.c',
  'testing/request_fields.c',
  'testing/script.c',
  'testing/script_runner.c',
  'testing/short_form.c',
  'testing/shrink.c',
  dependencies: dep_server,
  include_directories: inc,
  override_options: tool_code,
)
dep_kit = declare_dependency(include_directories: inc, link_with: lib_kit, dependencies: dep_server)

subdir('sim')
