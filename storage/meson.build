# SPDX-License-Identifier: Apache-2.0
lib_storage = static_library('storage',
  'backup/archive.c', 'backup/backup.c', 'backup/fetch.c', 'backup/follow.c', 'backup/plan.c', 'backup/points.c',
  'directory/boot.c', 'directory/builder.c', 'snapshot/compress.c', 'configuration.c', 'machine_change.c', 'disk_posix.c', 'backup/restore.c', 'log/frame.c', 'directory/identity.c', 'directory/inspect.c', 'log/journal.c', 'log/journal_work.c', 'log/kv_lmdb.c', 'log/kv_lmdb_check.c', 'directory/incarnation.c', 'log/log_work.c', 'open.c',
  'directory/record_file.c', 'log/recovery.c', 'log/ring.c', 'snapshot/snapshot.c', 'snapshot/content.c', 'snapshot/file.c', 'storage.c', 'log/table.c', 'directory/version_file.c',
  dependencies: [dep_proto, dep_lmdb, dep_zstd, dep_crypto], include_directories: inc)
dep_storage = declare_dependency(include_directories: inc, link_with: lib_storage, dependencies: [dep_proto, dep_lmdb, dep_zstd, dep_crypto])
