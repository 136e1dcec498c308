/* SPDX-License-Identifier: Apache-2.0 */
/* transcode.cc - see transcode.h. The only file that uses libprotobuf.
 * The library trusts its descriptors, and its JSON printer trusts the message. So this file checks both first:
 *   - The printer has special code for types such as google.protobuf.Any. Their definitions come from the library.
 *   - Each recursion that the library does not limit is limited here: of imports, options' texts, arrays and Any.
 *   - A message is parsed and written again before it is printed. That refuses garbage, drops default values, and joins
 *     the scattered parts of a field, which the printer would write as several fields of the same name. */
#include "proto/transcode.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <google/protobuf/any.pb.h>
#include <google/protobuf/descriptor.pb.h>
#include <google/protobuf/dynamic_message.h>
#include <google/protobuf/io/zero_copy_stream_impl_lite.h>
#include <google/protobuf/struct.pb.h>
#include <google/protobuf/util/json_util.h>
#include <google/protobuf/util/type_resolver_util.h>

#include "lockstep/errors.h"

namespace pb = google::protobuf;

enum {
    FILES_MAX = 1024,
    JSON_DEPTH_MAX = 100,
    ANY_DEPTH_MAX = 4,            /* the parser and the printer copy the message for each level */
    PARSED_BYTES_MAX = 128 << 20, /* two bytes of input can become a large object */
};

static const char TYPE_URL_PREFIX[] = "type.googleapis.com";

struct transcoder {
    pb::DescriptorPool pool;
    pb::DynamicMessageFactory factory{&pool};
    std::unique_ptr<pb::util::TypeResolver> resolver{
        pb::util::NewTypeResolverForDescriptorPool(TYPE_URL_PREFIX, &pool)};
    bool imports_any = false;
    std::string result;
};

/* --- errors --- */

struct transcode_error {
    int error;
    std::string why;
};

/* Run `work`, and turn its exceptions into errors. A failed check of the library is an exception, too. */
template <typename Work> static int transcode_guard(char why[TRANSCODE_WHY_BYTES], Work work)
{
    try {
        work();
        return 0;
    } catch (const transcode_error &failure) {
        snprintf(why, TRANSCODE_WHY_BYTES, "%s", failure.why.c_str());
        return failure.error;
    } catch (const std::bad_alloc &) {
        snprintf(why, TRANSCODE_WHY_BYTES, "there is no memory");
        return LOCKSTEP_ENOMEM;
    } catch (const std::exception &failure) {
        snprintf(why, TRANSCODE_WHY_BYTES, "%s", failure.what());
        return LOCKSTEP_EINVAL;
    }
}

static transcode_error transcode_too_big()
{
    return {LOCKSTEP_ETOOBIG, "the message is too large"};
}

/* Call `visit` for a message and for all messages in it. The parser has limited their depth. */
template <typename Visit> static void transcode_walk(const pb::Message &message, Visit visit)
{
    const pb::Reflection *reflection = message.GetReflection();
    std::vector<const pb::FieldDescriptor *> fields;
    visit(message);
    reflection->ListFields(message, &fields);
    for (const pb::FieldDescriptor *field : fields) {
        if (field->message_type() == nullptr) continue;
        if (!field->is_repeated()) transcode_walk(reflection->GetMessage(message, field), visit);
        for (int i = 0; field->is_repeated() && i < reflection->FieldSize(message, field); i++)
            transcode_walk(reflection->GetRepeatedMessage(message, field, i), visit);
    }
}

/* --- descriptors --- */

struct transcode_first_error : pb::DescriptorPool::ErrorCollector {
    std::string why;

    void AddError(const std::string &file, const std::string &element, const pb::Message *, ErrorLocation,
                  const std::string &message) override
    {
        if (why.empty()) why = file + ": " + element + ": " + message;
    }
};

static void transcode_add_file(transcoder *transcoder, const pb::FileDescriptorProto &file)
{
    transcode_first_error errors;
    transcode_walk(file, [&](const pb::Message &part) {
        if (part.GetDescriptor() == pb::UninterpretedOption::descriptor())
            throw transcode_error{LOCKSTEP_EINVAL, file.name() + ": an option was not compiled by protoc"};
    });
    if (transcoder->pool.BuildFileCollectingErrors(file, &errors) == nullptr)
        throw transcode_error{LOCKSTEP_EINVAL, errors.why};
}

static void transcode_add_files(transcoder *transcoder, transcode_bytes descriptors)
{
    pb::FileDescriptorSet set;
    if (!set.ParseFromArray(descriptors.at, (int)descriptors.count) || set.file_size() > FILES_MAX)
        throw transcode_error{LOCKSTEP_EINVAL, "the descriptor set is malformed, or has more than 1,024 files"};
    std::set<std::string> built_in;
    for (const char *name : {"any", "duration", "field_mask", "struct", "timestamp", "wrappers"}) {
        pb::FileDescriptorProto file;
        pb::DescriptorPool::generated_pool()
            ->FindFileByName(std::string("google/protobuf/") + name + ".proto")
            ->CopyTo(&file);
        transcode_add_file(transcoder, file);
        built_in.insert(file.name());
    }
    for (const pb::FileDescriptorProto &file : set.file()) {
        if (built_in.count(file.name()) == 0) transcode_add_file(transcoder, file);
        for (const std::string &name : file.dependency())
            transcoder->imports_any |= name == "google/protobuf/any.proto";
    }
}

static int transcode_open(transcode_bytes descriptors, transcoder **ret, char why[TRANSCODE_WHY_BYTES])
{
    /* Without this, the library would write a line to stderr for each bad message. */
    [[maybe_unused]] static pb::LogHandler *const former_handler = pb::SetLogHandler(nullptr);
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

static std::string transcode_text(transcode_bytes bytes)
{
    return std::string(bytes.at, bytes.at + bytes.count);
}

static std::string transcode_url(transcode_bytes type)
{
    return TYPE_URL_PREFIX + ("/" + transcode_text(type));
}

static void transcode_return(transcoder *transcoder, std::string &result, transcode_bytes *ret)
{
    transcoder->result.swap(result);
    *ret = {(const uint8_t *)transcoder->result.data(), transcoder->result.size()};
}

/* The library limits only the depth of objects, and needs half a minute for 30,000 nested arrays, and a second for 90
 * levels of Any. It also accepts strings in single quotes. */
static void transcode_check_depth(const transcoder *transcoder, const std::string &json)
{
    struct level {
        bool is_any;
        int inner_any_depth;
    };
    std::vector<level> levels(1);
    std::string last_string;
    char quote = 0;
    for (size_t i = 0; i < json.size(); i++) {
        const char c = json[i];
        if (quote != 0 && c == quote) {
            quote = 0;
        } else if (quote != 0) {
            last_string += c;
            i += c == '\\';
        } else if (c == '"' || c == '\'') {
            quote = c;
            last_string.clear();
        } else if (c == ':') { /* an escape could hide any character of the key */
            levels.back().is_any |= last_string == "@type" || last_string.find('\\') != std::string::npos;
            last_string.clear();
        } else if (c == '[' || c == '{') {
            if (levels.size() > JSON_DEPTH_MAX)
                throw transcode_error{LOCKSTEP_EINVAL, "the JSON is nested more than 100 levels deep"};
            levels.emplace_back();
        } else if ((c == ']' || c == '}') && levels.size() > 1) {
            const int any_depth = levels.back().inner_any_depth + levels.back().is_any;
            if (transcoder->imports_any && any_depth > ANY_DEPTH_MAX)
                throw transcode_error{LOCKSTEP_EINVAL, "google.protobuf.Any is nested more than 4 levels deep"};
            levels.pop_back();
            levels.back().inner_any_depth = std::max(levels.back().inner_any_depth, any_depth);
        }
    }
}

static void transcode_check_enums(const transcoder *transcoder, const pb::Descriptor *type, const pb::Value &json);

static void transcode_check_field_enums(const transcoder *transcoder, const pb::FieldDescriptor *field,
                                        const pb::Value &json)
{
    const std::string &text = json.string_value();
    if (json.has_list_value()) {
        for (const pb::Value &element : json.list_value().values())
            transcode_check_field_enums(transcoder, field, element);
    } else if (field->is_map()) {
        for (const auto &pair : json.struct_value().fields())
            transcode_check_field_enums(transcoder, field->message_type()->map_value(), pair.second);
    } else if (field->message_type() != nullptr) {
        transcode_check_enums(transcoder, field->message_type(), json);
    } else if (field->enum_type() != nullptr && json.has_string_value()) {
        char *end;
        const int number = (int)strtol(text.c_str(), &end, 10);
        const bool is_number = !text.empty() && *end == 0;
        if ((is_number ? field->enum_type()->FindValueByNumber(number) : field->enum_type()->FindValueByName(text)) ==
            nullptr)
            throw transcode_error{LOCKSTEP_EINVAL, field->name() + ": \"" + text + "\" is no value of " +
                                                       field->enum_type()->full_name()};
    }
}

/* Refuse a misspelt value of an enum. The library drops such a value whenever it ignores unknown fields. */
static void transcode_check_enums(const transcoder *transcoder, const pb::Descriptor *type, const pb::Value &json)
{
    const auto &members = json.struct_value().fields();
    if (type->well_known_type() == pb::Descriptor::WELLKNOWNTYPE_ANY && members.count("@type") != 0) {
        const std::string &url = members.at("@type").string_value();
        type = transcoder->pool.FindMessageTypeByName(url.substr(url.rfind('/') + 1));
    }
    if (type == nullptr || type->well_known_type() != pb::Descriptor::WELLKNOWNTYPE_UNSPECIFIED) return;
    for (const auto &[name, value] : members)
        for (int i = 0; i < type->field_count(); i++)
            if (name == type->field(i)->name() || name == type->field(i)->json_name())
                transcode_check_field_enums(transcoder, type->field(i), value);
}

static int transcode_to_protobuf(transcoder *transcoder, transcode_bytes type, transcode_bytes json,
                                 transcode_bytes *ret, char why[TRANSCODE_WHY_BYTES])
{
    return transcode_guard(why, [&] {
        const std::string url = transcode_url(type), text = json.count > 0 ? transcode_text(json) : "{}";
        transcode_check_depth(transcoder, text);
        std::string message;
        pb::util::JsonParseOptions options;
        /* Most requests have no unknown field, so the first attempt is strict and needs no check of its enums. */
        auto status = pb::util::JsonToBinaryString(transcoder->resolver.get(), url, text, &message, options);
        if (status.message().ends_with("Cannot find field.")) {
            pb::Value parsed;
            if (!pb::util::JsonStringToMessage(text, &parsed).ok()) /* very deep, or with a repeated key */
                throw transcode_error{LOCKSTEP_EINVAL, std::string(status.message())};
            transcode_check_enums(transcoder, transcoder->pool.FindMessageTypeByName(transcode_text(type)), parsed);
            options.ignore_unknown_fields = true;
            message.clear();
            status = pb::util::JsonToBinaryString(transcoder->resolver.get(), url, text, &message, options);
        }
        if (!status.ok()) throw transcode_error{LOCKSTEP_EINVAL, std::string(status.message())};
        transcode_return(transcoder, message, ret);
    });
}

/* An arena's allocator has no context. */
static thread_local size_t transcode_parsed_bytes;

static void *transcode_arena_allocate(size_t bytes)
{
    if ((transcode_parsed_bytes += bytes) > PARSED_BYTES_MAX) throw transcode_too_big();
    return operator new(bytes);
}

/* Parse a message, and the content of each Any in the message. Returns the message's canonical bytes. */
static std::string transcode_check(transcoder *transcoder, const std::string &type, transcode_bytes bytes,
                                   int any_depth)
{
    const pb::Descriptor *descriptor = transcoder->pool.FindMessageTypeByName(type);
    if (descriptor == nullptr) throw transcode_error{LOCKSTEP_EINVAL, "the descriptors have no message " + type};
    pb::ArenaOptions options;
    options.block_alloc = transcode_arena_allocate;
    options.block_dealloc = [](void *block, size_t) { operator delete(block); };
    pb::Arena arena(options);
    pb::Message *message = transcoder->factory.GetPrototype(descriptor)->New(&arena);
    if (any_depth > ANY_DEPTH_MAX || !message->ParsePartialFromArray(bytes.at, (int)bytes.count))
        throw transcode_error{LOCKSTEP_EINVAL, "the bytes are no valid " + type + ", or are nested too deeply"};
    message->DiscardUnknownFields();
    if (transcoder->imports_any || any_depth > 0 || type == "google.protobuf.Any")
        transcode_walk(*message, [&](const pb::Message &part) {
            if (part.GetDescriptor()->well_known_type() != pb::Descriptor::WELLKNOWNTYPE_ANY) return;
            pb::Any any;
            any.ParseFromString(part.SerializeAsString());
            if (any.value().empty()) return;
            transcode_check(transcoder, any.type_url().substr(any.type_url().rfind('/') + 1),
                            {(const uint8_t *)any.value().data(), any.value().size()}, any_depth + 1);
        });
    return message->SerializePartialAsString();
}

/* Keeps the printer's output up to a limit. */
struct transcode_output : pb::io::CopyingOutputStream {
    std::string text;
    size_t bytes_max = 0, bytes = 0;

    bool Write(const void *part, int count) override
    {
        if ((bytes += (size_t)count) <= bytes_max) text.append((const char *)part, (size_t)count);
        return true;
    }
};

static int transcode_to_json(transcoder *transcoder, transcode_bytes type, transcode_bytes message,
                             size_t json_bytes_max, transcode_bytes *ret, char why[TRANSCODE_WHY_BYTES])
{
    return transcode_guard(why, [&] {
        transcode_parsed_bytes = 0;
        const std::string checked = transcode_check(transcoder, transcode_text(type), message, 0);
        pb::io::ArrayInputStream input(checked.data(), (int)checked.size());
        transcode_output json;
        json.bytes_max = json_bytes_max;
        pb::io::CopyingOutputStreamAdaptor output(&json);
        pb::util::JsonPrintOptions options;
        options.preserve_proto_field_names = true;
        auto status =
            pb::util::BinaryToJsonStream(transcoder->resolver.get(), transcode_url(type), &input, &output, options);
        output.Flush();
        if (!status.ok()) throw transcode_error{LOCKSTEP_EINVAL, std::string(status.message())};
        if (json.bytes > json_bytes_max) throw transcode_too_big();
        transcode_return(transcoder, json.text, ret);
    });
}

const transcode_module transcode_module_1 = {transcode_open, transcode_close, transcode_to_protobuf, transcode_to_json};
