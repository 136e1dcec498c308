/* SPDX-License-Identifier: Apache-2.0 */
/* test_members.c - the conclusions that `lockstep status` draws from the members' answers. */
#include "cli/members.h"
#include "tests/support/unit.h"

START_TEST(hashes_are_compared_only_at_the_same_index_and_version) /* D1 */
{
    static const struct {
        uint64_t index;
        uint8_t file; /* 0 = an older build, which names no file */
        char version;
        bool differs;
    } others[] = {{7, 1, '1', true}, {7, 2, '1', false}, {0, 1, '1', false}, {7, 0, '1', true}, {7, 0, '2', false}};
    static struct members members = {.count = 2};
    struct member_view *a = &members.members[0], *b = &members.members[1];
    a->reachable = true;
    a->status = (struct lockstep_status){
        .hash_index = 7, .machine_sha256 = {1}, .machine_version = "1", .state_hash_bytes = 16};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        *b = *a;
        b->status.state_hash[0] = 1;
        b->status.hash_index = others[i].index;
        b->status.machine_sha256[0] = others[i].file;
        b->status.machine_version[0] = others[i].version;
        members_judge(&members, &a->status);
        ck_assert_int_eq(members.diverged[0] != 0, others[i].differs);
    }
}
END_TEST

static void add(TCase *tests)
{
    tcase_add_test(tests, hashes_are_compared_only_at_the_same_index_and_version);
}

int main(void)
{
    return unit_main("cli members", add);
}
