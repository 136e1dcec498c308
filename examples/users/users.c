/* SPDX-License-Identifier: Apache-2.0 */
/* The table of users in C, with protobuf-c, and with plain commands instead of a service. */
#include <lockstep/table.h>

#include "users.pb-c.h"

static void *user_decode(const struct lockstep_table_spec *table, struct lockstep_bytes row)
{
    return users__v1__user__unpack(NULL, row.count, row.at);
}

static void user_release(const struct lockstep_table_spec *table, void *user)
{
    users__v1__user__free_unpacked(user, NULL);
}

static bool user_team_keys(struct lockstep_index_keys *keys, const void *row)
{
    const Users__V1__User *user = row;
    struct lockstep_key key = {0};
    lockstep_key_text(&key, (struct lockstep_bytes){user->team.data, user->team.len});
    lockstep_key_int(&key, user->age);

    lockstep_index_add(keys, lockstep_key_bytes(&key));
    return true;
}

static const struct lockstep_index_spec by_team = {.name = "team", .keys = user_team_keys};
static const struct lockstep_table_spec users = {
    .name = "user", .type = "users.v1.User", .decode = user_decode, .release = user_release, .indexes = {&by_team}};

static const unsigned char descriptors[] = {
#include "descriptors.inc"
};
static const struct lockstep_schema schema = {
    .size = sizeof schema, .tables = {&users}, .descriptors = {descriptors, sizeof descriptors}};

/* The command is an encoded User. */
static int put_user(struct lockstep_state *state, struct lockstep_bytes command)
{
    Users__V1__User *user = user_decode(&users, command);
    if (user == NULL) return lockstep_reject(state, 1, "the user is malformed");

    lockstep_table_put(state, &users, (struct lockstep_bytes){user->id.data, user->id.len}, command, user);
    user_release(&users, user);
    return 0;
}

/* The query is the name of a team. To continue, set .page_token to the result of lockstep_scan_token(). */
static int list_team(struct lockstep_state *state, struct lockstep_bytes team)
{
    struct lockstep_key key = {0};
    lockstep_key_text(&key, team);

    struct lockstep_scan scan = {.table = &users, .index = &by_team, .prefix = lockstep_key_bytes(&key)};
    size_t page_bytes = 0;
    for (int i = 0; i < 100 && lockstep_scan_next_in_page(state, &scan, &page_bytes); i++)
        lockstep_printf(state, "%s%s", i > 0 ? " " : "", lockstep_string(state, scan.id));
    return 0;
}

LOCKSTEP_MANAGED("users", "1", .apply = put_user, .query = list_team, .schema = &schema);
