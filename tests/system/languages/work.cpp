// SPDX-License-Identifier: Apache-2.0
#include <future>
#include <iostream>
#include <stdexcept>
#include <string>

extern "C" int language_work()
{
    try {
        std::async(std::launch::async, [] { throw std::runtime_error("42"); }).get();
    } catch (const std::exception &error) {
        std::cerr << "caught " << error.what() << std::endl;
        return std::stoi(error.what());
    }
    return 0;
}
