/* SPDX-License-Identifier: Apache-2.0 */
/* players.c - entities for tests/bench/actors. At each `serve` a player sends `ping` to a player of every client, and gets three
 * times `pong`: seven turns. The keys 100 to 199 belong to the first client. */
#include "lockstep/entity.h"

enum { CLIENTS = 3, PLAYERS_EACH = 100 };

struct player {
    uint64_t serves, pings, pongs;
};
LOCKSTEP_LAYOUT(player, serves, pings, pongs);
LOCKSTEP_LAYOUT_EMPTY(serve);
LOCKSTEP_LAYOUT_EMPTY(ping);
LOCKSTEP_LAYOUT_EMPTY(pong);

static int player_serve(struct lockstep_turn *turn, void *record, const void *message)
{
    uint64_t partner = (turn->self.number + ++((struct player *)record)->serves) % PLAYERS_EACH;
    (void)message;
    for (uint64_t client = 1; client <= CLIENTS; client++)
        LOCKSTEP_TELL(turn, "player", client * PLAYERS_EACH + partner, ping, 0);
    return 0;
}

static int player_ping(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    ((struct player *)record)->pings++;
    lockstep_tell(turn, turn->sender, LOCKSTEP_RECORD(pong, 0));
    return 0;
}

static int player_pong(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    (void)message;
    ((struct player *)record)->pongs++;
    return 0;
}

static const char *const phases[] = {"playing", NULL};
static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON(0, serve, player_serve, 0),
    LOCKSTEP_ON(0, ping, player_ping, 0),
    LOCKSTEP_ON(0, pong, player_pong, 0),
    {0},
};
static const struct lockstep_behaviour player = {
    .size = sizeof player, .type = "player", .record = &player_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("players", "1", &player);
