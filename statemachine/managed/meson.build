# SPDX-License-Identifier: Apache-2.0
managed_sources = files('call.c', 'managed.c', 'operator.c', 'snapshot.c')
