/* SPDX-License-Identifier: Apache-2.0 */
/* test_log_lines.c - a node's log lines say which peer is lost, which is back, and why leadership moved. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/server/node/nodes.h"

static struct cluster *cluster;
static FILE *real_stdout;
static char *lines;
static size_t lines_bytes;

/* The simulated nodes print their log lines to stdout. Collect these lines in memory. */
static void set_up(void)
{
    setenv("LOCKSTEP_SIM_LOG", "1", 1);
    real_stdout = stdout;
    stdout = open_memstream(&lines, &lines_bytes);
    ck_assert_ptr_nonnull(stdout);
    cluster = nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(1)});
}

static void tear_down(void)
{
    cluster_close(cluster);
    fclose(stdout);
    stdout = real_stdout;
    free(lines);
}

TEST_FIXTURE(set_up, tear_down);

/* Whether node `writer` has logged a line that contains "BEFOREnSUBJECT AFTER". */
static bool has_logged(unsigned writer, const char *before, unsigned subject, const char *after)
{
    char name[16], text[128];
    snprintf(name, sizeof name, " n%u ", writer + 1);
    snprintf(text, sizeof text, "%sn%u %s", before, subject + 1, after);
    fflush(stdout);
    for (const char *at = lines; (at = strstr(at, text)) != NULL; at++) {
        const char *line = at;
        while (line > lines && line[-1] != '\n') line--;
        if (strstr(line, " n") == strstr(line, name)) return true; /* the writer's name follows the time */
    }
    return false;
}

TEST(the_leader_logs_that_a_member_is_lost_and_that_it_is_back)
{
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3;
    cluster_kill(cluster, follower);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(has_logged(leader, "member ", follower, "is unreachable: "));
    ck_assert(!has_logged(leader, "member ", follower, "is back"));
    ck_assert(cluster_start(cluster, follower));
    cluster_run(cluster, 2 * SECOND);
    ck_assert(has_logged(leader, "member ", follower, "is back: after_ms="));
}

TEST(both_ends_of_a_transfer_log_it)
{
    unsigned leader = leader_of(cluster), target = (leader + 1) % 3;
    char name[16];
    snprintf(name, sizeof name, "n%u", target + 1);
    ck_assert_int_eq(cluster_transfer(cluster, leader, name), 0);
    cluster_run(cluster, SECOND);
    ck_assert(has_logged(leader, "leader=none: ", leader, "handed leadership over"));
    ck_assert(has_logged(target, "leader=none: ", leader, "handed leadership over"));
}

TEST_LOOP(a_follower_logs_whether_the_leader_was_killed_or_silent, 0, 2)
{
    unsigned leader = leader_of(cluster);
    const char *why = _i == 0 ? "ended its connection" : "was silent for an election timeout";
    if (_i == 0)
        cluster_kill(cluster, leader);
    else
        cluster_pause(cluster, leader, true);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(has_logged((leader + 1) % 3, "leader=none: ", leader, why) ||
              has_logged((leader + 2) % 3, "leader=none: ", leader, why));
}
