# SPDX-License-Identifier: Apache-2.0
# The client port, against node.h alone.
page_source = custom_target('page_source', input: ['../../proto/embed.py', 'page.html'], output: 'page.c',
  capture: true, command: [python, '@INPUT@', 'front_page'])
page_policy = custom_target('page_policy', input: ['page_policy.py', 'page.html'], output: 'page_policy.h',
  capture: true, command: [python, '@INPUT@'])
lib_front = static_library('front',
  'access.c',
  'audit.c',
  'front.c',
  'front_http.c',
  'front_metrics.c',
  'gate.c',
  'service.c',
  'service_admin.c',
  'service_health.c',
  'service_lockstep.c',
  'service_machine.c',
  'service_members.c',
  'service_overview.c',
  'service_recover.c',
  'service_reflection.c',
  'service_sessions.c',
  'service_stream.c',
  'service_support.c',
  'service_watch.c',
  'shares.c',
  page_source,
  page_policy,
  c_args: '-DLOCKSTEP_VERSION="' + meson.project_version() + '"',
  include_directories: inc,
  dependencies: [dep_base, dep_proto, dep_raft, dep_storage, dep_statemachine, dep_transport, dep_uv])
dep_front = declare_dependency(include_directories: inc, link_with: lib_front,
  dependencies: [dep_base, dep_proto, dep_transport, dep_uv])
