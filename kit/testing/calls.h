/* SPDX-License-Identifier: Apache-2.0 */
/* calls.h - the calls of a machine's own service in the kit: from a line such as `Deposit {"cents":5}` to a command or a step,
 * and from a result to JSON. A call is an interaction for ENTITY_CALL. Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_CALLS_H
#define LOCKSTEP_KIT_TESTING_CALLS_H

#include "kit/testing/script_runner.h"

/* The last part of the method's path, such as "Deposit". */
const char *method_short_name(const struct service_method *method);

/* Whether the text is meant as a call: it begins with a method's name, or the machine takes nothing else. */
bool call_line_is_meant(const struct machine_under_test *machine, const char *text);
/* Read the method at the beginning of *text, and move *text to the request. NULL = see `why`. */
const struct service_method *call_line_take_method(const struct machine_under_test *machine, const char **text,
                                                   char why[WHY_BYTES]);
/* Add the message for this JSON to the buffer. */
bool call_request_from_json(const struct machine_under_test *machine, const struct service_method *method,
                            const char *json, struct buffer *to, char why[WHY_BYTES]);
/* The JSON of a request, which is valid until the transcoder's next use; or the request itself, if it has no JSON. */
struct word call_request_to_json(const struct machine_under_test *machine, const struct service_method *method,
                                 struct word request);
/* Add the payload of the call's command, or of its first step, to the buffer. */
void call_payload_write(const struct service_method *method, struct word request, struct buffer *to);

/* The method that the interaction calls; NULL = the interaction is no call. */
const struct service_method *interaction_method(const struct machine_under_test *machine,
                                                const struct interaction *interaction);
/* Whether a node would pass the request of this call on to the machine. */
bool interaction_is_well_formed(const struct service_method *method, const struct interaction *interaction);
/* Add a line of JSON for each response of the result. false = the result breaks a rule of services, and `why` says how. */
bool call_responses_write(const struct machine_under_test *machine, const struct service_method *method,
                          struct kit_message result, struct buffer *to, char why[WHY_BYTES]);
/* Add the JSON of a response as the function above spells it. false = the JSON is no response of the method, and `why` says so. */
bool call_response_respell(const struct machine_under_test *machine, const struct service_method *method,
                           struct word json, struct buffer *to, char why[WHY_BYTES]);
/* Add the lines for people: the responses, and the refusal or the stream's next step. */
void call_result_write(const struct machine_under_test *machine, const struct service_method *method,
                       struct kit_message result, struct buffer *to);

#endif
