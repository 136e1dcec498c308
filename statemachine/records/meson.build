# SPDX-License-Identifier: Apache-2.0
records_sources = files(
  'address.c',
  'conversion.c',
  'decimal.c',
  'json.c',
  'key_text.c',
  'record.c',
  'notation.c',
  'pb_json.c',
)
