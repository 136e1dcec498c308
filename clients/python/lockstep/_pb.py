# SPDX-License-Identifier: Apache-2.0
"""The protobuf messages of the API, created from the descriptors that generate.py compiles.

protoc's usual *_pb2 modules would not work for a library. They register in the process-wide descriptor pool, where they
conflict with an application's own stubs of the same files, and they tie the package to certain protobuf runtimes.
Descriptors in a private pool have neither problem.
"""

import pathlib
import runpy
from typing import Any, TypeAlias

from google.protobuf import descriptor_pb2, descriptor_pool, message, message_factory
from google.protobuf.internal.enum_type_wrapper import EnumTypeWrapper

from ._errors import Invalid

try:
    from ._descriptors import FILE_DESCRIPTOR_SET
except ModuleNotFoundError:
    # The package is imported straight from a checkout, where no build has run the generator.
    _generator = pathlib.Path(__file__).resolve().parent.with_name("generate.py")
    FILE_DESCRIPTOR_SET = runpy.run_path(str(_generator))["compile_descriptors"]()

Message: TypeAlias = Any  # the classes exist only at run time
DecodeError = message.DecodeError

_pool = descriptor_pool.DescriptorPool()
for _file in descriptor_pb2.FileDescriptorSet.FromString(FILE_DESCRIPTOR_SET).file:
    _pool.AddSerializedFile(_file.SerializeToString())

# GetMessageClass() appeared in protobuf 4.22, and GetPrototype() was removed later.
_class_of = getattr(message_factory, "GetMessageClass", None) or message_factory.MessageFactory(_pool).GetPrototype


def _message(name: str) -> Any:
    return _class_of(_pool.FindMessageTypeByName(f"lockstep.v1.{name}"))


def _enum(name: str) -> Any:
    return EnumTypeWrapper(_pool.FindEnumTypeByName(f"lockstep.v1.{name}"))


AskRequest = _message("AskRequest")
BatchRequest = _message("BatchRequest")
CloseSessionRequest = _message("CloseSessionRequest")
Error = _message("Error")
FailRequest = _message("FailRequest")
FinishRequest = _message("FinishRequest")
KeepAliveRequest = _message("KeepAliveRequest")
ListRequest = _message("ListRequest")
ProposeRequest = _message("ProposeRequest")
ProposeResponse = _message("ProposeResponse")
ProposeStreamRequest = _message("ProposeStreamRequest")
QueryRequest = _message("QueryRequest")
RenewRequest = _message("RenewRequest")
ShowRequest = _message("ShowRequest")
TakeRequest = _message("TakeRequest")
WatchEntitiesRequest = _message("WatchEntitiesRequest")
WatchRequest = _message("WatchRequest")

Consistency = _enum("Consistency")
Effect = _enum("Effect")
Kind = _enum("Kind")
Outcome = _enum("Outcome")

_RESPONSES = {
    f"{service}/{method.name}": _class_of(method.output_type)
    for service in ("Lockstep", "Entities", "Jobs")
    for method in _pool.FindServiceByName(f"lockstep.v1.{service}").methods
}


def encode(message_class: Any, /, **fields: object) -> bytes:
    """Serialize a message, omitting fields that are None. Raises Invalid if a value does not fit its field."""
    try:
        encoded: bytes = message_class(**fields).SerializeToString()
    except (TypeError, ValueError) as error:
        raise Invalid(f"the request cannot be encoded: {error}") from None
    return encoded


def decode_response(method: str, encoded: bytes) -> Message:
    """Parse a response of a method such as "Entities/Ask"."""
    return _RESPONSES[method].FromString(encoded)
