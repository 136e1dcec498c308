/* SPDX-License-Identifier: Apache-2.0 */
/* formats.c - see formats.h. */
#include "base/formats.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"

struct format_text format_release(uint32_t level)
{
    struct format_text ret = {""};
    text_append(ret.text, sizeof ret.text, "%" PRIu32 ".%" PRIu32, level / 10000, level / 100 % 100);
    return ret;
}

struct format_text format_refusal_by(struct format_levels runs, uint32_t level)
{
    struct format_text ret = {""};
    if (level < FORMAT_LEVEL_FIRST)
        text_append(ret.text, sizeof ret.text, "was written by a build from before the first release; " FORMAT_MIGRATE);
    else if (level < FORMAT_LEVEL_OLDEST)
        text_append(ret.text, sizeof ret.text,
                    "is too old for this release (format level %" PRIu32 "); " FORMAT_MIGRATE, level);
    else if (level < runs.min)
        text_append(ret.text, sizeof ret.text,
                    "is too old for this release (format level %" PRIu32
                    "); use lockstep %s first, and run `lockstep cluster finalize-upgrade`",
                    level, format_release(runs.min).text);
    else
        text_append(ret.text, sizeof ret.text, "needs a newer release (format level %" PRIu32 "); use lockstep %s",
                    level, format_release(level).text);
    return ret;
}

struct format_text format_refusal(uint32_t level)
{
    return format_refusal_by((struct format_levels){FORMAT_LEVEL_OLDEST, FORMAT_LEVEL}, level);
}

/* release  numbered like a format level, such as 700 for 0.7 */
static bool runtime_precedes(const struct runtime_version *version, unsigned release)
{
    unsigned major, minor;
    if (sscanf(version->text, "%*s %4u.%2u", &major, &minor) != 2) return false;

    return 10000 * major + 100 * minor < release;
}

bool runtime_is_too_old(const struct runtime_version *version)
{
    return runtime_precedes(version, FORMAT_LEVEL_OLDEST);
}

bool runtime_precedes_budgets(const struct runtime_version *version)
{
    constexpr unsigned first_with_budgets = 700;
    return runtime_precedes(version, first_with_budgets);
}

bool runtime_may_be_too_old(const struct runtime_version *version)
{
    return strstr(version->text, " 0.4.0-") != NULL;
}
