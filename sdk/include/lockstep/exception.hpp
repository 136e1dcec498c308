/* SPDX-License-Identifier: Apache-2.0 */
/* exception.hpp - limits the cost of a C++ exception in a managed state machine to one call. state.h includes this
 * header; do not include it yourself. */
#ifndef LOCKSTEP_EXCEPTION_HPP
#define LOCKSTEP_EXCEPTION_HPP

#include <cstdlib>
#include <cxxabi.h>
#include <memory>
#include <new>
#include <stdexcept>
#include <string>
#include <typeinfo>

#include "lockstep/state.h"

namespace lockstep
{

/* Rejects the call with this code and text. With LOCKSTEP_FAULTED, only the operator gets the text. */
struct Error : std::runtime_error {
    Error(int its_code, const std::string &why) : std::runtime_error(why), code(its_code) {}

    int code;
    std::string with_details; /* what a method answers instead of the text, if not empty; see lockstep::rejection() */
};

namespace detail
{

/* Fail the call because of the exception that is being handled. */
inline int fail_with_exception(lockstep_state *state, const char *what)
{
    const std::type_info *type = abi::__cxa_current_exception_type();
    const std::unique_ptr<char, void (*)(void *)> name(
        type != nullptr ? abi::__cxa_demangle(type->name(), nullptr, nullptr, nullptr) : nullptr, std::free);

    const char *separator = what[0] != 0 ? ": " : "";
    return lockstep_fault(state, lockstep_format(state, "%s%s%s", name ? name.get() : "exception", separator, what));
}

inline int catch_exceptions(lockstep_state *state, int (*function)(void *argument), void *argument)
{
    const lockstep_host *host = state->host;
    try {
        return LOCKSTEP_HAS(host, run_traced) ? host->run_traced(host->context, function, argument)
                                              : function(argument);
    } catch (const Error &error) {
        if (error.code == LOCKSTEP_FAULTED) return lockstep_fault(state, lockstep_text(error.what()));
        if (error.with_details.empty() || state->command->kind != LOCKSTEP_CALL)
            return lockstep_reject(state, error.code, error.what());

        state->calls->reject(state, {error.with_details.data(), error.with_details.size()});
        return error.code;
    } catch (const std::bad_array_new_length &) {
        return fail_with_exception(state, ""); /* a bad_alloc that does not depend on the free memory */
    } catch (const std::bad_alloc &) {
        throw; /* another replica may have enough memory, so this must not become a reply */
    } catch (const std::exception &error) {
        return fail_with_exception(state, error.what());
    } catch (...) {
        return fail_with_exception(state, "");
    }
}

} // namespace detail
} // namespace lockstep

#endif
