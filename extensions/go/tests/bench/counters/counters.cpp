// SPDX-License-Identifier: Apache-2.0
// counters.c in C++.
#include "lockstep/state.hpp"

static int Apply(lockstep::State state, std::string_view key)
{
    uint64_t count = 0;
    if (const auto stored = state.get(key)) memcpy(&count, stored->data(), sizeof count);

    count++;
    state.put(key, std::string_view(reinterpret_cast<const char *>(&count), sizeof count));
    return 0;
}

LOCKSTEP_MANAGED("counters", "1", .apply = lockstep::handler<Apply>);
