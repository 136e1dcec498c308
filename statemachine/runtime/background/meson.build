# SPDX-License-Identifier: Apache-2.0
background_sources = files('background.c', 'dead_letters.c', 'jobs.c', 'queues.c', 'reason.c', 'system_rows.c')
