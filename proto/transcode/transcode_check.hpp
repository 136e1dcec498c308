/* SPDX-License-Identifier: Apache-2.0 */
/* transcode_check.hpp - rejects the JSON that libprotobuf would silently read as something else. C++ only, and private to
 * the transcoder's module. Thread: any. */
#ifndef LOCKSTEP_PROTO_TRANSCODE_TRANSCODE_CHECK_HPP
#define LOCKSTEP_PROTO_TRANSCODE_TRANSCODE_CHECK_HPP

#include <string_view>

#include <google/protobuf/descriptor.h>

/* Throws std::invalid_argument, with a sentence for the client, unless all of this holds:
 * - The text is JSON.
 * - No object has a field or a key twice, in any spelling.
 * - No item of a list or a map is null or a list, except for google.protobuf.Value.
 * - A double would not round the number of an integer field.
 * Unknown fields, invalid UTF-8 and values of the wrong type are left to the library, which rejects them. */
void transcode_check(const google::protobuf::Descriptor *type, std::string_view json);

#endif
