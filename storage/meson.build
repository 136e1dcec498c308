# SPDX-License-Identifier: Apache-2.0
lib_storage = static_library('storage',
  'archive.c', 'backup.c', 'backup_fetch.c', 'backup_follow.c', 'backup_plan.c',
  'boot.c', 'builder.c', 'compress.c', 'configuration.c', 'machine_change.c', 'disk_posix.c', 'restore.c', 'forget.c', 'frame.c', 'identity.c', 'inspect.c', 'journal.c', 'journal_work.c', 'kv_lmdb.c', 'kv_lmdb_check.c', 'incarnation.c', 'log_work.c', 'open.c',
  'record_file.c', 'recovery.c', 'ring.c', 'snapshot.c', 'snapshot_content.c', 'snapshot_file.c', 'storage.c', 'table.c', 'version_file.c',
  dependencies: [dep_proto, dep_lmdb, dep_zstd, dep_crypto], include_directories: inc)
dep_storage = declare_dependency(include_directories: inc, link_with: lib_storage, dependencies: [dep_proto, dep_lmdb, dep_zstd, dep_crypto])
