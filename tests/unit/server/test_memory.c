/* SPDX-License-Identifier: Apache-2.0 */
/* test_memory.c - finding the memory limit, and dividing it. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "server/config/memory_plan.h"
#include "server/host/system.h"
#include "tests/support/unit.h"

#define MIB (UINT64_C(1) << 20)

/* In each layout the effective limit is 500. */
static const struct {
    const char *membership;
    const char *files[4][2]; /* path and content */
} layouts[] = {
    /* version 2: limited by a parent; in a cgroup namespace */
    {"0::/a/b\n", {{"a/b/cgroup.procs", ""}, {"a/b/memory.max", "max\n"}, {"a/memory.max", "500\n"}}},
    {"0::/\n", {{"memory.max", "900\n"}, {"memory.high", "500\n"}}},
    /* version 1: on the host; in a mounted subtree; limited by an invisible ancestor */
    {"5:cpu:/\n4:memory:/a\n0::/\n", {{"memory/a/cgroup.procs", ""}, {"memory/a/memory.limit_in_bytes", "500\n"}}},
    {"4:memory:/docker/1/a\n", {{"memory/a/cgroup.procs", ""}, {"memory/a/memory.limit_in_bytes", "500\n"}}},
    {"4:memory:/docker/1\n", {{"memory/memory.stat", "cache 7\nhierarchical_memory_limit 500\n"}}},
};

static void layout_file_write(const char *root, const char *name, const char *text)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%s", root, name);
    for (char *slash = path + strlen(root); (slash = strchr(slash + 1, '/')) != NULL; *slash = '/') {
        *slash = 0;
        (void)mkdir(path, 0700);
    }

    FILE *file = fopen(path, "we");
    ck_assert_ptr_nonnull(file);
    fputs(text, file);
    fclose(file);
}

TEST_LOOP(lowest_cgroup_limit_is_found, 0, sizeof layouts / sizeof *layouts)
{
    char root[] = "cgroups-XXXXXX", membership[64];
    ck_assert_ptr_nonnull(mkdtemp(root));
    snprintf(membership, sizeof membership, "%s/self", root);
    layout_file_write(root, "self", layouts[_i].membership);
    ck_assert_uint_eq(system_cgroup_bytes(membership, root), UINT64_MAX);

    for (size_t k = 0; layouts[_i].files[k][0] != NULL; k++)
        layout_file_write(root, layouts[_i].files[k][0], layouts[_i].files[k][1]);
    ck_assert_uint_eq(system_cgroup_bytes(membership, root), 500);
    unit_folder_remove(root);
}

TEST(cgroup_that_is_killed_as_a_whole_is_found)
{
    char root[] = "cgroups-XXXXXX", membership[64], found[64];
    ck_assert_ptr_nonnull(mkdtemp(root));
    snprintf(membership, sizeof membership, "%s/self", root);
    layout_file_write(root, "self", "5:cpu:/\n0::/pod/container\n");
    layout_file_write(root, "pod/container/cgroup.procs", "");
    layout_file_write(root, "pod/container/memory.max", "max\n");
    layout_file_write(root, "pod/container/memory.oom.group", "1\n");
    layout_file_write(root, "pod/memory.oom.group", "0\n");
    ck_assert(!system_cgroup_kills_group(membership, root, found, sizeof found));

    layout_file_write(root, "pod/memory.max", "500\n");
    ck_assert(system_cgroup_kills_group(membership, root, found, sizeof found));
    ck_assert_str_eq(found + strlen(root), "/pod");

    layout_file_write(root, "pod/container/memory.max", "400\n");
    ck_assert(system_cgroup_kills_group(membership, root, found, sizeof found));
    ck_assert_str_eq(found + strlen(root), "/pod/container");

    layout_file_write(root, "pod/container/memory.oom.group", "0\n");
    ck_assert(!system_cgroup_kills_group(membership, root, found, sizeof found));
    unit_folder_remove(root);
}

static const struct {
    const char *membership, *file, *unlimited, *limited;
} quotas[] = {
    {"0::/a\n", "cpu.max", "max 100000\n", "400000 100000\n"},
    {"5:cpu:/\n0::/\n", "cpu/cpu.cfs_quota_us", "-1\n", "50000\n"},
    {"5:cpu,cpuacct:/docker/1\n", "cpu,cpuacct/cpu.cfs_quota_us", "-1\n", "50000\n"},
};

TEST_LOOP(cgroup_cpu_quota_is_found, 0, sizeof quotas / sizeof *quotas)
{
    char root[] = "cgroups-XXXXXX", membership[64];
    ck_assert_ptr_nonnull(mkdtemp(root));
    snprintf(membership, sizeof membership, "%s/self", root);
    layout_file_write(root, "self", quotas[_i].membership);

    layout_file_write(root, quotas[_i].file, quotas[_i].unlimited);
    ck_assert(!system_cgroup_has_cpu_quota(membership, root));

    layout_file_write(root, quotas[_i].file, quotas[_i].limited);
    ck_assert(system_cgroup_has_cpu_quota(membership, root));
    unit_folder_remove(root);
}

static struct memory_plan plan_with_defaults(uint64_t limit_bytes)
{
    static struct server_options options = {
        .node = {.member_count = 3, .ring_bytes = 64 * MIB, .events_bytes = 32 * MIB, .command_bytes_max = 1600 << 10},
        .grpc_message_bytes_max = 4 * MIB,
        .connections_max = 10000};

    options.memory_limit_bytes = limit_bytes;
    return memory_plan_make(&options);
}

TEST(shares_add_up_to_the_limit)
{
    for (uint64_t limit_bytes = 377 * MIB; limit_bytes < MIB * MIB; limit_bytes += limit_bytes / 3) {
        const struct memory_plan plan = plan_with_defaults(limit_bytes);
        const uint64_t shares_bytes = plan.clients_bytes + plan.connections_max * UINT64_C(32768) +
                                      2 * plan.forward_backlog_bytes + plan.topics_bytes + plan.monitor_bytes;

        ck_assert_int_eq(plan.fit, MEMORY_FITS);
        ck_assert_uint_eq(plan.fixed_bytes + plan.buffers_bytes + plan.machine_bytes, limit_bytes);
        ck_assert_uint_le(shares_bytes, plan.buffers_bytes);
    }
}

TEST(small_limit_is_explained)
{
    const struct memory_plan plan = plan_with_defaults(151 * MIB);

    ck_assert_int_eq(plan.fit, MEMORY_TOO_SMALL);
    ck_assert_ptr_nonnull(strstr(plan.text, "152 MiB to start, and 377 MiB under full load"));
    ck_assert_int_eq(plan_with_defaults(152 * MIB).fit, MEMORY_TIGHT);
}
