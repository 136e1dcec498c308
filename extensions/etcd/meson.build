# SPDX-License-Identifier: Apache-2.0
subdir('machine')
machines += {'etcd-api': {'sources': etcd_api_sources}}

extension_commands += {
  'names': ['import_etcd', 'export_etcd'],
  'sources': files('cli/bolt.c', 'cli/etcd_client.c', 'cli/export_etcd.c', 'cli/import_etcd.c', 'cli/key_ranges.c'),
}
