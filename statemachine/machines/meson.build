# SPDX-License-Identifier: Apache-2.0
machine_sources = {
  'counter': files('counter.c'),
  'kv': files('kv.c'),
}
subdir('etcd_api')
if has_sql
  subdir('sql')
endif
