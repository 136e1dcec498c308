# SPDX-License-Identifier: Apache-2.0
entities_sources = files(
  'store/buckets.c', 'store/entity.c', 'store/hash_table.c', 'store/index_entry.c', 'store/indexes.c', 'store/rows.c',
  'store/system_rows.c', 'store/timers.c', 'store/types.c', 'store/usage.c',
  'actors/causes.c', 'actors/dead_letters.c', 'actors/dispatcher.c', 'actors/jobs.c', 'actors/kept.c', 'actors/message.c',
  'actors/outbox.c', 'actors/replies.c', 'actors/run_queue.c', 'actors/senders.c', 'actors/supervision.c',
  'actors/tick.c', 'actors/turn.c', 'actors/waiting.c',
  'shards/chunks.c', 'shards/delivery.c', 'shards/gather.c', 'shards/moves.c', 'shards/shards.c',
  'entities.c', 'invariants.c', 'listing.c', 'queries.c', 'report.c', 'schema.c', 'snapshot.c',
)
