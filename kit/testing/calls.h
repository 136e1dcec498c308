/* SPDX-License-Identifier: Apache-2.0 */
/* calls.h - calls of a state machine's own gRPC service: turns a line such as `Deposit {"cents":5}` into a command
 * or a step, and a result into JSON. A call is an interaction with KIND_CALL. Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_CALLS_H
#define LOCKSTEP_KIT_TESTING_CALLS_H

#include "kit/testing/script_runner.h"
#include "statemachine/rejection.h"

/* The last part of the method's path, such as "Deposit". */
const char *method_short_name(const struct service_method *method);

/* Whether the text is meant as a call: it begins with a method's name, or the state machine takes nothing else. */
bool call_line_is_meant(const struct machine_under_test *machine, const char *text);

/* Read the method at the beginning of *text, and move *text to the request. NULL = see `why`. */
const struct service_method *call_line_take_method(const struct machine_under_test *machine, const char **text,
                                                   char why[WHY_BYTES]);

/* Add the message for this JSON to the buffer. */
bool call_request_from_json(const struct machine_under_test *machine, const struct service_method *method,
                            const char *json, struct buffer *to, char why[WHY_BYTES]);

/* The JSON of a request, which is valid until the transcoder's next use; or the request itself, if it has no JSON. */
struct slice call_request_to_json(const struct machine_under_test *machine, const struct service_method *method,
                                  struct slice request);

/* Add the payload of the call's command, or of its first step, to the buffer. */
void call_payload_write(const struct service_method *method, struct slice request, struct buffer *to);

/* The method that the interaction calls; NULL = the interaction is not a call. */
const struct service_method *interaction_method(const struct machine_under_test *machine,
                                                const struct interaction *interaction);

/* The request message of a call, within the interaction's payload. */
struct slice interaction_request(const struct service_method *method, const struct interaction *interaction);

/* Whether a node would pass the request of this call on to the state machine. */
bool interaction_is_well_formed(const struct service_method *method, const struct interaction *interaction);

/* The text and the details of a rejected call. */
struct rejection_body call_rejection_body(struct kit_message result);

/* The full name of a detail's message type. */
struct slice call_detail_type(struct rejection_detail detail);

/* Add a line of JSON for each response of the result. false = the result breaks a rule of services, and `why` says
 * how. */
bool call_responses_write(const struct machine_under_test *machine, const struct service_method *method,
                          struct kit_message result, struct buffer *to, char why[WHY_BYTES]);

/* Append the canonical form of a response's JSON. Returns false after writing `why` if the JSON is not a valid
 * response of the method. */
bool call_response_respell(const struct machine_under_test *machine, const struct service_method *method,
                           struct slice json, struct buffer *to, char why[WHY_BYTES]);

/* Append the readable result: the responses, and the rejection or the stream's next step. */
void call_result_write(const struct machine_under_test *machine, const struct service_method *method,
                       struct kit_message result, struct buffer *to);

#endif
