/* SPDX-License-Identifier: Apache-2.0 */
/* transcode.cc - see transcode.h. Only this file and transcode_check.cc use libprotobuf.
 * Hostile input can crash the library, or make it take any time and memory. So this file runs only in the process of
 * server/transcoder/json_process.h, and checks only what changes the result. */
#include "proto/transcode/transcode.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <google/protobuf/descriptor.pb.h>
#include <google/protobuf/dynamic_message.h>
#include <google/protobuf/io/zero_copy_stream_impl_lite.h>
#include <google/protobuf/stubs/common.h>
#include <google/protobuf/util/json_util.h>
#include <google/protobuf/util/type_resolver_util.h>

#include "lockstep/errors.h"
#include "proto/transcode/transcode_check.hpp"

/* Since version 22, libprotobuf uses Abseil for its strings and for logging. */
#define TRANSCODE_USES_ABSEIL (GOOGLE_PROTOBUF_VERSION >= 4022000)
#if TRANSCODE_USES_ABSEIL
#include <absl/log/globals.h>
#endif

namespace protobuf = google::protobuf;

static const char TYPE_URL_PREFIX[] = "type.googleapis.com";

struct transcoder {
    protobuf::DescriptorPool pool;
    protobuf::DynamicMessageFactory factory{&pool};
    std::unique_ptr<protobuf::util::TypeResolver> resolver{
        protobuf::util::NewTypeResolverForDescriptorPool(TYPE_URL_PREFIX, &pool)};
    std::string result;
};

/* --- errors --- */

struct transcode_error {
    int error;
    std::string why;
};

/* Run `work`, and turn its exceptions into errors. Before version 22, a failed check of the library throws, too. */
template <typename Work> static int transcode_guard(char why[TRANSCODE_WHY_BYTES], Work work)
{
    try {
        work();
        return 0;
    } catch (const transcode_error &failure) {
        snprintf(why, TRANSCODE_WHY_BYTES, "%s", failure.why.c_str());
        return failure.error;
    } catch (const std::bad_alloc &) {
        snprintf(why, TRANSCODE_WHY_BYTES, "out of memory");
        return LOCKSTEP_ENOMEM;
    } catch (const std::exception &failure) {
        snprintf(why, TRANSCODE_WHY_BYTES, "%s", failure.what());
        return LOCKSTEP_EINVAL;
    }
}

/* --- descriptors --- */

struct transcode_first_error : protobuf::DescriptorPool::ErrorCollector {
    std::string why;

#if TRANSCODE_USES_ABSEIL
    void RecordError(absl::string_view file, absl::string_view element, const protobuf::Message *, ErrorLocation,
                     absl::string_view message) override
#else
    void AddError(const std::string &file, const std::string &element, const protobuf::Message *, ErrorLocation,
                  const std::string &message) override
#endif
    {
        if (why.empty()) why = std::string(file) + ": " + std::string(element) + ": " + std::string(message);
    }
};

static void transcode_add_files(transcoder *transcoder, slice descriptors)
{
    protobuf::FileDescriptorSet set;
    transcode_first_error errors;

    if (!set.ParseFromArray(descriptors.data, (int)descriptors.size))
        throw transcode_error{LOCKSTEP_EINVAL, "the descriptor set is malformed"};
    for (const protobuf::FileDescriptorProto &file : set.file())
        if (transcoder->pool.BuildFileCollectingErrors(file, &errors) == nullptr)
            throw transcode_error{LOCKSTEP_EINVAL, errors.why};
}

static int transcode_open(slice descriptors, transcoder **ret, char why[TRANSCODE_WHY_BYTES])
{
    /* Without this, the library would write a line to stderr for each bad message. */
#if TRANSCODE_USES_ABSEIL
    absl::SetMinLogLevel(absl::LogSeverityAtLeast::kFatal);
#else
    [[maybe_unused]] static protobuf::LogHandler *const former_handler = protobuf::SetLogHandler(nullptr);
#endif

    return transcode_guard(why, [&] {
        auto opened = std::make_unique<transcoder>();
        transcode_add_files(opened.get(), descriptors);
        *ret = opened.release();
    });
}

static void transcode_close(transcoder *transcoder)
{
    delete transcoder;
}

/* --- messages --- */

static std::string transcode_text(slice bytes)
{
    return std::string(bytes.data, bytes.data + bytes.size);
}

static std::string transcode_url(slice type)
{
    return TYPE_URL_PREFIX + ("/" + transcode_text(type));
}

/* Hand a result to the C caller. The transcoder owns the bytes until the next call. */
static void transcode_return(transcoder *transcoder, std::string &result, slice *ret)
{
    transcoder->result.swap(result);
    *ret = {transcoder->result.data(), transcoder->result.size()};
}

static const protobuf::Descriptor *transcode_find(const transcoder *transcoder, const std::string &type)
{
    const protobuf::Descriptor *descriptor = transcoder->pool.FindMessageTypeByName(type);
    if (descriptor == nullptr) throw transcode_error{LOCKSTEP_EINVAL, "the descriptors have no message " + type};
    return descriptor;
}

/* Parse a message and write it again. That rejects garbage, drops default values, and joins the scattered parts of a field,
 * which the printer would write as several fields of the same name. */
static std::string transcode_canonical(transcoder *transcoder, const std::string &type, slice bytes)
{
    protobuf::Arena arena;
    protobuf::Message *message = transcoder->factory.GetPrototype(transcode_find(transcoder, type))->New(&arena);
    if (!message->ParsePartialFromArray(bytes.data, (int)bytes.size))
        throw transcode_error{LOCKSTEP_EINVAL, "the bytes are not a valid " + type + ", or are nested too deeply"};

    message->DiscardUnknownFields();
    return message->SerializePartialAsString();
}

static int transcode_to_protobuf(transcoder *transcoder, slice type, slice json, slice *ret,
                                 char why[TRANSCODE_WHY_BYTES])
{
    return transcode_guard(why, [&] {
        const std::string url = transcode_url(type), text = json.size > 0 ? transcode_text(json) : "{}";
        transcode_check(transcode_find(transcoder, transcode_text(type)), text);

        std::string message;
        auto status = protobuf::util::JsonToBinaryString(transcoder->resolver.get(), url, text, &message);
        if (!status.ok()) throw transcode_error{LOCKSTEP_EINVAL, std::string(status.message())};

        std::string canonical = transcode_canonical(transcoder, transcode_text(type), {message.data(), message.size()});
        transcode_return(transcoder, canonical, ret);
    });
}

/* Collects the printer's output up to a limit. Further bytes are only counted, and the caller then reports ETOOBIG. */
struct transcode_output : protobuf::io::CopyingOutputStream {
    std::string text;
    size_t bytes_max = 0, bytes = 0;

    bool Write(const void *part, int count) override
    {
        bytes += (size_t)count;
        if (bytes <= bytes_max) text.append((const char *)part, (size_t)count);
        return true;
    }
};

static int transcode_to_json(transcoder *transcoder, slice type, slice message, size_t json_bytes_max, slice *ret,
                             char why[TRANSCODE_WHY_BYTES])
{
    return transcode_guard(why, [&] {
        const std::string checked = transcode_canonical(transcoder, transcode_text(type), message);
        protobuf::io::ArrayInputStream input(checked.data(), (int)checked.size());

        transcode_output json;
        json.bytes_max = json_bytes_max;
        protobuf::io::CopyingOutputStreamAdaptor output(&json);

        protobuf::util::JsonPrintOptions options;
        options.preserve_proto_field_names = true;
        auto status = protobuf::util::BinaryToJsonStream(transcoder->resolver.get(), transcode_url(type), &input,
                                                         &output, options);
        output.Flush();

        if (!status.ok()) throw transcode_error{LOCKSTEP_EINVAL, std::string(status.message())};
        if (json.bytes > json_bytes_max) throw transcode_error{LOCKSTEP_ETOOBIG, "the message is too large"};
        transcode_return(transcoder, json.text, ret);
    });
}

const transcode_module transcode_module_1 = {transcode_open, transcode_close, transcode_to_protobuf, transcode_to_json};
