# SPDX-License-Identifier: Apache-2.0
managed_sources += files(
  'background.c',
  'browse.c',
  'build_id.c',
  'catalog.c',
  'check.c',
  'engine.c',
  'entries.c',
  'message_json.c',
  'message_types.c',
  'scans.c',
  'schema.c',
  'steps.c',
  'tokens.c',
  'upgrade.c',
  'writes.c',
)
