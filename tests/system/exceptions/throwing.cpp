// SPDX-License-Identifier: Apache-2.0
// A state machine for test_exceptions.py, in which each kind of call can throw. It uses only the C interface.
#include <cstdint>
#include <cstring>
#include <stdexcept>
#include <string>
#include <vector>

#include <lockstep/state.h>

__attribute__((noinline)) static void check(const std::string &word)
{
    if (word == "secret") throw std::runtime_error("the secret");
    if (word == "library") (void)std::stoi(word);
    if (word == "number") throw 7;
    if (word == "refusal") throw lockstep::Error(4, "for the client");
    if (word == "memory") std::vector<char>().reserve(SIZE_MAX / 4);
    for (long left = word == "spin" ? 500000000 : 0; left > 0; left--) continue;
}

static int apply(lockstep_state *state, lockstep_bytes command)
{
    const std::string word = lockstep_string(state, command);
    lockstep_put(state, lockstep_text("last"), command);
    if (word == "timer") lockstep_timer_set(state, command, 0, lockstep_text("secret"));
    if (word == "job") lockstep_job(state, "mail", command);
    if (word == "label") state->host->metric(state->host->context, "sent", "bulk-mail \"\\\n\xc3\xa9", 3);

    check(word);
    return lockstep_printf(state, "ok");
}

static int query(lockstep_state *state, lockstep_bytes word)
{
    lockstep_bytes last = {};
    check(lockstep_string(state, word));
    lockstep_get(state, lockstep_text("last"), &last);
    return lockstep_reply(state, last);
}

static int on_timer(lockstep_state *state, lockstep_bytes, lockstep_bytes word)
{
    return apply(state, word);
}

static int on_answer(lockstep_state *state, const struct lockstep_job *, lockstep_bytes word)
{
    return apply(state, word);
}

static int convert(lockstep_state *, const char *)
{
    check("secret");
    return 0;
}

LOCKSTEP_MANAGED("throwing", "1", .apply = apply, .query = query, .on_timer = on_timer, .on_answer = on_answer,
                 .convert = convert);
