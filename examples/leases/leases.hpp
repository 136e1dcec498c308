// SPDX-License-Identifier: Apache-2.0
// Leases for a plain state machine, which end unless their clients renew them. docs/plain-machine.md is the guide.
#ifndef LEASES_HPP
#define LEASES_HPP

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

#include <lockstep/machine.h>

struct Leases {
    static constexpr uint64_t kLengthNs = 2'000'000'000;
    std::map<std::string, uint64_t> ends_ns;           // by client
    std::set<std::pair<uint64_t, std::string>> by_end; // the same, in the order of expiry

    void Renew(const std::string &client, uint64_t time_ns)
    {
        by_end.erase({ends_ns[client], client});
        ends_ns[client] = time_ns + kLengthNs;
        by_end.emplace(ends_ns[client], client);
    }

    uint64_t DueNs() const { return by_end.empty() ? UINT64_MAX : by_end.begin()->first; }

    // Removes the leases that have ended, and returns their clients.
    std::vector<std::string> Expire(const lockstep_command &tick)
    {
        std::vector<std::string> expired;
        while (DueNs() <= tick.time_ns) {
            const std::string client = by_end.begin()->second;

            // Nobody could renew during an outage, so every lease gets its full length again.
            if (tick.time_ns < tick.resumed_ns + kLengthNs) {
                Renew(client, tick.resumed_ns);
                continue;
            }
            by_end.erase(by_end.begin());
            ends_ns.erase(client);
            expired.push_back(client);
        }
        return expired;
    }
};

#endif
