// SPDX-License-Identifier: Apache-2.0
// client ENDPOINTS [-] deposits 5 cents exactly once for ann, or for each name on standard input.
#include <iostream>

#include "bank.grpc.pb.h"
#include "channel.hpp"

namespace v1 = bank::v1;

static void Deposit(v1::Bank::Stub &stub, const std::string &name, int64_t cents)
{
    v1::DepositRequest request;
    request.set_name(name);
    request.set_cents(cents);

    v1::AccountBalance account;
    const channel::Outcome outcome =
        channel::Call(stub, &v1::Bank::Stub::Deposit, request, &account);
    if (!outcome.status.ok())
        throw std::runtime_error(outcome.status.error_message());

    std::cout << name << " has " << account.cents() << " cents" << std::endl;
}

int main(int argc, char **argv)
{
    try {
        if (argc < 2)
            throw std::invalid_argument("usage: client ENDPOINTS [-]");
        const auto stub = v1::Bank::NewStub(channel::Connect(argv[1]));

        if (argc == 2) {
            Deposit(*stub, "ann", 5);
            return 0;
        }

        for (std::string name; std::getline(std::cin, name);)
            Deposit(*stub, name, 5);
        return 0;
    } catch (const std::exception &error) {
        std::cerr << error.what() << '\n';
        return 1;
    }
}
