# SPDX-License-Identifier: Apache-2.0
records_sources = files('address.c', 'conversion.c', 'decimal.c', 'json.c', 'record.c', 'notation.c', 'pb_json.c')
