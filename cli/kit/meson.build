# SPDX-License-Identifier: Apache-2.0
templates = '../../examples/templates'
service = '../../examples/service'
typescript = templates / 'typescript'
template_files = files(
  templates / 'managed.c',
  templates / 'managed.cpp',
  templates / 'managed.txt',
  templates / 'plain.c',
  templates / 'plain.cpp',
  templates / 'plain.txt',
  templates / 'plain-service.c',
  templates / 'plain-service.cpp',
  templates / 'plain-service.txt',
  templates / 'plain-service.proto',
  templates / 'sql.c',
  templates / 'sql.cpp',
  templates / 'entities.c',
  templates / 'entities.cpp',
  service / 'bank.c',
  service / 'bank.cpp',
  service / 'bank.txt',
  service / 'bank.proto',
  service / 'Makefile',
  typescript / 'machine.ts',
  typescript / 'machine.test.ts',
  typescript / 'machine.txt',
  typescript / 'package.json',
  typescript / 'tsconfig.json',
)
channel_files = files(
  service / 'Channel.java',
  service / 'channel.go',
  service / 'channel.hpp',
  service / 'channel.js',
  service / 'channel.py',
)
kit_sources = [
  files(
    'build.c',
    'plugin_argument.c',
    'call_server.c',
    'check.c',
    'descriptor_filter.c',
    'expectations.c',
    'new.c',
    'run.c',
    'simulate.c',
    'test.c',
  ),
  custom_target(
    input: template_files,
    output: 'embedded_templates.c',
    command: [find_program('embed.sh'), 'embedded_templates', '@INPUT@'],
    capture: true,
  ),
  custom_target(
    input: channel_files,
    output: 'embedded_channels.c',
    command: [find_program('embed.sh'), 'embedded_channels', '@INPUT@'],
    capture: true,
  ),
  custom_target(
    input: typescript_package,
    output: 'embedded_package.c',
    command: [find_program('embed.sh'), 'embedded_package', '@INPUT@'],
    capture: true,
  ),
  custom_target(
    input: [machine_headers, sandbox_files, typescript_files, sql_files, lib_machine],
    output: 'embedded_build_files.c',
    command: [find_program('embed.sh'), 'embedded_build_files', '@INPUT@'],
    capture: true,
  ),
]
