# SPDX-License-Identifier: Apache-2.0
machines += {
  'counter': {'sources': files('counter.c')},
  'kv': {'sources': files('kv.c')},
}
