/* SPDX-License-Identifier: Apache-2.0 */
/* opening.c - the helpers that all steps of a start share: error messages, missing entries and configurations. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/open/opening.h"

int opening_refuse(struct opening *o, int rc, const char *format, ...)
{
    va_list arguments;
    va_start(arguments, format);
    int count = snprintf(o->why, o->why_capacity, "data directory %s: ", o->options->directory);
    if (count > 0 && (size_t)count < o->why_capacity)
        vsnprintf(o->why + count, o->why_capacity - (size_t)count, format, arguments);
    va_end(arguments);
    return rc;
}

int opening_check_disk(struct opening *o, int rc, const char *failure)
{
    return rc == 0 ? 0 : opening_refuse(o, rc, "%s: %s; %s", failure, lockstep_error_text(rc), ADVICE_DISK);
}

int refuse_format(struct opening *o, const char *what, uint32_t version)
{
    return opening_refuse(o, LOCKSTEP_EVERSION, "%s %s", what, format_refusal(version).text);
}

int opening_check_level(struct opening *o, uint32_t level)
{
    if (format_levels_have(o->levels, level)) return 0;
    return opening_refuse(o, LOCKSTEP_EVERSION, "its cluster %s", format_refusal_by(o->levels, level).text);
}

void missing_add(struct opening *o, const struct storage_missing *missing)
{
    if (o->result->missing_count < STORAGE_MISSING_MAX) o->result->missing[o->result->missing_count++] = *missing;
}

struct storage_configuration *configuration_add(struct storage *s, raft_index index)
{
    struct storage_configuration *more =
        realloc(s->configurations, (s->configuration_count + 1) * sizeof *s->configurations);
    if (more == NULL) return NULL;
    s->configurations = more;
    struct storage_configuration *added = &more[s->configuration_count++];
    added->index = index;
    return added;
}

int ring_check(struct opening *o, uint64_t uncommitted_bytes_max)
{
    uint64_t ring_bytes = o->options->ring_bytes, needed = RING_PER_UNCOMMITTED * uncommitted_bytes_max;
    if (ring_bytes >= needed) return 0;
    return opening_refuse(o, LOCKSTEP_EINVAL,
                          "the members of its cluster agreed on rings of at least %s, and limits.ring is %s; set it to "
                          "%s or more: the agreed size cannot be reduced",
                          text_write_bytes(needed).text, text_write_bytes(ring_bytes).text,
                          text_write_bytes(needed).text);
}
