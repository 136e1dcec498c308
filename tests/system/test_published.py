# SPDX-License-Identifier: Apache-2.0
"""Services that other projects have published: their .proto files build unchanged, and each method answers a client
that knows only what reflection has told. The files come from the npm packages in published/."""

import pathlib
import re

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor

from harness import node, process, settings
from harness.api import CALL_SECONDS
from harness.case import Case, main
from reflection.v1 import reflection_pb2, reflection_pb2_grpc

# Each method decodes its request with protobuf-c, and sends the request back in a field that no response has.
MACHINE = """
#include <lockstep/service.h>
#include <lockstep/wire.h>
#include "%(header)s"

static int echo(struct lockstep_state *state, struct lockstep_bytes bytes)
{
    static const ProtobufCMessageDescriptor *const types[] = {%(types)s};
    ProtobufCMessage *request = protobuf_c_message_unpack(types[state->command->method], NULL, bytes.count, bytes.at);
    uint8_t response[4096], *end = lockstep_wire_put_head(response, 2000, protobuf_c_message_get_packed_size(request));
    end += protobuf_c_message_pack(request, end);
    protobuf_c_message_free_unpacked(request, NULL);
    return lockstep_reply(state, (struct lockstep_bytes){response, (size_t)(end - response)});
}

static const struct lockstep_method methods[] = {%(rows)s};
static const unsigned char descriptors[] = {
#include "descriptors.inc"
};
static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);
LOCKSTEP_MANAGED("echo", "1", .service = &service);
"""


def machine_source(header, text):
    """A machine with all methods of the service in this text of a .proto file."""
    package, service = (re.search(rf"(?m)^{word} ([\w.]+)", text)[1] for word in ("package", "service"))
    types, rows = [], []
    for name, request in re.findall(r"(?m)^ *rpc (\w+) ?\((?:stream )?([\w.]+)\)", text):
        request = request if request.startswith("google.") else f"{package}.{request}"
        types.append("&%s__descriptor" % re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", request).replace(".", "__").lower())
        kind = "QUERY" if name.startswith(("Get", "Query", "Read")) else "COMMAND"
        rows.append(f'{{"/{package}.{service}/{name}", LOCKSTEP_METHOD_{kind}, echo}}')
    return MACHINE % {"header": header, "types": ",".join(types), "rows": ",".join(rows)}


def example(request):
    """Give each string a zero in its middle, and each optional string the default value, which must not get lost."""
    for field in request.DESCRIPTOR.fields:
        if field.type == FieldDescriptor.TYPE_STRING and field.label != FieldDescriptor.LABEL_REPEATED:
            setattr(request, field.name, "" if field.containing_oneof else "a\0ö")
    return request


class Published(Case):
    def serve(self, root, files, *import_folders):
        """Build and start the service of the last file. Returns a channel."""
        modules, folder = node.published() / "node_modules", pathlib.Path(self.directory)
        paths = [modules / root / file for file in files]
        (folder / "echo.c").write_text(machine_source(files[-1].replace(".proto", ".pb-c.h"), paths[-1].read_text()))
        flags = " ".join(["-O0 -g0", *(f"-I{modules / name}" for name in import_folders)])
        code, _, errors = process.run(
            [settings.PROGRAM, "machine", "build", "echo.c", *paths, f"--flags={flags}"],
            settings.timeout(120),
            directory=folder,
        )
        self.assertEqual((code, errors), (0, ""))
        channel = grpc.insecure_channel(
            self.cluster(nodes=1, machine=str(folder / "echo.so")).start().ready().client_endpoint
        )
        self.addCleanup(channel.close)
        return channel

    def call_all(self, channel, service):
        """Call each method of the service. Returns the descriptors of the files, as reflection gives them."""
        question = reflection_pb2.ServerReflectionRequest(file_containing_symbol=service)
        (answer,) = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo(
            iter([question]), timeout=6 * CALL_SECONDS
        )
        files = {
            file.name: file
            for file in map(
                descriptor_pb2.FileDescriptorProto.FromString, answer.file_descriptor_response.file_descriptor_proto
            )
        }
        pool = descriptor_pool.DescriptorPool()

        def add(name):
            for imported in files[name].dependency:
                add(imported)
            pool.Add(files[name])

        add(next(iter(files)))
        factory = message_factory.MessageFactory(pool)
        for method in pool.FindServiceByName(service).methods:
            with self.subTest(method.name):
                request = example(factory.GetPrototype(method.input_type)()).SerializeToString()
                (response,) = channel.stream_stream(f"/{service}/{method.name}")(
                    iter([request]), timeout=6 * CALL_SECONDS
                )
                factory.GetPrototype(method.output_type).FromString(response)
                self.assertTrue(response.endswith(request), response)
        return files

    def test_dapr_has_optional_fields_in_several_files_of_a_package(self):
        channel = self.serve(
            "@dapr/dapr/proto", [f"dapr/proto/runtime/v1/{name}.proto" for name in ("jobs", "state", "dapr")]
        )
        jobs = self.call_all(channel, "dapr.proto.runtime.v1.Dapr")["dapr/proto/runtime/v1/jobs.proto"]
        self.assertTrue(any(field.proto3_optional for message in jobs.message_type for field in message.field))

    def test_googles_byte_stream_has_a_stream_of_requests_and_a_stream_of_responses(self):
        file = "google/bytestream/bytestream.proto"
        (service,) = self.call_all(self.serve("google-proto-files", [file]), "google.bytestream.ByteStream")[
            file
        ].service
        self.assertEqual(
            [(method.client_streaming, method.server_streaming) for method in service.method[:2]],
            [(False, True), (True, False)],
        )

    def test_grpcs_load_reports_import_options_from_another_folder(self):
        channel = self.serve(
            "@grpc/grpc-js/proto/xds", ["xds/service/orca/v3/orca.proto"], "@grpc/grpc-js/proto/protoc-gen-validate"
        )
        self.assertIn("validate/validate.proto", self.call_all(channel, "xds.service.orca.v3.OpenRcaService"))


if __name__ == "__main__":
    main()
