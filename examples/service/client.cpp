// SPDX-License-Identifier: Apache-2.0
// client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each line NAME [KEY] of
// standard input.
#include <iostream>
#include <sstream>

#include "bank.grpc.pb.h"
#include "channel.hpp"

namespace v1 = bank::v1;

static const char *NameOf(channel::Fate fate)
{
    switch (fate) {
    case channel::Fate::kRefused:
        return "Refused";
    case channel::Fate::kNotApplied:
        return "NotApplied";
    case channel::Fate::kReplyGone:
        return "ReplyGone";
    default:
        return "OutcomeUnknown";
    }
}

// Returns whether the call has a response.
static bool Deposit(v1::Bank::Stub &stub, const std::string &name, int64_t cents,
                    const std::string &key = "")
{
    v1::DepositRequest request;
    request.set_name(name);
    request.set_cents(cents);

    v1::AccountBalance account;
    const channel::Outcome outcome =
        channel::Call(stub, &v1::Bank::Stub::Deposit, request, &account, key);
    if (!outcome.status.ok()) {
        std::cout << NameOf(outcome.fate) << ", status " << outcome.status.error_code() << ", key "
                  << outcome.key << ": " << outcome.status.error_message() << std::endl;
        return false;
    }

    std::cout << name << " has " << account.cents() << " cents" << std::endl;
    return true;
}

int main(int argc, char **argv)
{
    try {
        if (argc < 2)
            throw std::invalid_argument("usage: client ENDPOINTS [-]");
        const auto stub = v1::Bank::NewStub(channel::Connect(argv[1]));

        if (argc == 2)
            return Deposit(*stub, "ann", 5) ? 0 : 1;

        int exit_code = 0;
        for (std::string line; std::getline(std::cin, line);) {
            std::string name, key;
            std::istringstream(line) >> name >> key;
            if (!Deposit(*stub, name, 5, key))
                exit_code = 1;
        }
        return exit_code;
    } catch (const std::exception &error) {
        std::cerr << error.what() << '\n';
        return 1;
    }
}
