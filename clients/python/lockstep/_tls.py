# SPDX-License-Identifier: Apache-2.0
"""Reads the certificate files, and finds out why a handshake fails. grpcio hides the cause, so diagnose() repeats the handshake
with the module ssl. find_node_uri() and diagnose() block, and any thread may call them."""
import os
import pathlib
import re
import socket
import ssl
import time
from typing import Any

import grpc.aio

Path = str | os.PathLike[str] | None
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
NO_URIS = f"grpcio {grpc.__version__} cannot check a node by its URI; add the host to the node's certificate, and omit node_uris"
CAUSES = {  # by the end of OpenSSL's name for the error
    "WRONG_VERSION_NUMBER": "the other end answered TLS with plain text; turn TLS on at both ends or at neither",
    "UNKNOWN_CA": "the other end does not trust the CA of our certificate ({}); make one with the cluster's CA",
    "CERTIFICATE_EXPIRED": "the other end refused our certificate ({}) as expired; renew it with 'lockstep cert'",
    "HANDSHAKE_FAILURE": "the other end expects another cluster than our certificate names ({}); check the address",
    "BAD_CERTIFICATE": "the other end refused our certificate ({}); check the clocks",
    "UNSUPPORTED_CERTIFICATE": "the other end refused our certificate ({}); list its certificate_name, or use 'lockstep cert client'",
}


def describe(pem: str) -> str:
    """Return a certificate's name and dates, for messages only. The standard library has no parser, so this searches."""
    der = ssl.PEM_cert_to_DER_cert(re.findall("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", pem, re.S)[0])
    at = der.find(b"lockstep://")
    name = der[at:at + der[at - 1]].decode(errors="replace") if at > 0 else "no lockstep name"
    dates = re.findall(r"(?:\x17\x0d|\x18\x0f(\d\d))" + r"(\d\d)" * 6 + "Z", der.decode("latin-1"))[:2]
    return f"{name}, valid " + " to ".join("{}{}-{}-{} {}:{}:{} UTC".format(century or 20, *rest) for century, *rest in dates)


def address_of(endpoint: str) -> tuple[str, int]:
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), int(port)


class Identity:
    """The files of a client. A path that is None comes from the environment. Without any file: plain text."""

    def __init__(self, ca: Path, certificate: Path, key: Path, node_uris: str | None) -> None:
        given = {"LOCKSTEP_CA": ca, "LOCKSTEP_CERTIFICATE": certificate, "LOCKSTEP_KEY": key}
        self.ca, self.certificate, self.key = (os.environ.get(name) if path is None else os.fspath(path) for name, path in given.items())
        if (self.certificate or self.key) and not (self.ca and self.certificate and self.key):
            raise ValueError("TLS: a certificate needs its key and the CA; name all three files")
        self.node_uris = os.environ.get("LOCKSTEP_NODE_URIS", "") if node_uris is None else node_uris
        if self.node_uris and not self.ca:
            raise ValueError("TLS: the nodes' URIs need a CA file; name it")
        self.content: tuple[bytes | None, ...] = (None, None, None)
        try:
            self._read()
        except OSError as error:
            raise ValueError(f"TLS: {self.ca}, {self.certificate} and {self.key} cannot be used: {error}") from None

    def _read(self) -> bool:
        self.read_at = time.monotonic()
        content = tuple(pathlib.Path(path).read_bytes() if path else None for path in (self.ca, self.key, self.certificate))
        if content == self.content:
            return False
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN  # as grpcio: the file may have an intermediate CA
        context.check_hostname = not self.node_uris
        context.hostname_checks_common_name = False  # grpcio ignores it beside any alternative name
        context.set_alpn_protocols(["h2"])
        if self.certificate:
            context.load_cert_chain(self.certificate, self.key)
        self.content, self.context = content, context
        return True

    def renew(self, age: float) -> bool:
        """Read the files if they were last read `age` seconds ago or earlier. Returns whether there is new content."""
        try:
            return time.monotonic() >= self.read_at + age and self._read()
        except OSError:
            return False  # the files are half replaced, so the previous content stays

    def find_node_uri(self, endpoint: str, seconds: float) -> str | None:
        """Return the one of node_uris that the endpoint shows now. grpcio can expect only one name, so this handshake comes first."""
        try:
            with self._connect(endpoint, seconds) as secure:
                return self._node_uri(secure)
        except OSError:
            return None

    def channel(self, endpoint: str, options: list[tuple[str, int | str]], node_uri: str | None) -> grpc.aio.Channel:
        if not self.ca:
            return grpc.aio.insecure_channel(endpoint, options)
        if node_uri:  # the brackets keep grpcio from taking the URI's colon for the beginning of a port
            options = [*options, ("grpc.ssl_target_name_override", f"[{node_uri}]"), ("grpc.default_authority", address_of(endpoint)[0])]
        return grpc.aio.secure_channel(endpoint, grpc.ssl_channel_credentials(*self.content), options)

    def diagnose(self, endpoint: str, seconds: float, has_grpc_failed: bool) -> str | None:
        """Return why the handshake with this endpoint fails; None if TLS is not the problem."""
        try:
            return self._shake_hands(endpoint, seconds, has_grpc_failed)
        except OSError:
            return None

    def _connect(self, endpoint: str, seconds: float) -> ssl.SSLSocket:
        with socket.create_connection(address_of(endpoint), seconds) as plain:
            return self.context.wrap_socket(plain, server_hostname=address_of(endpoint)[0])

    def _node_uri(self, secure: ssl.SSLSocket) -> str:
        certificate: Any = secure.getpeercert()
        for kind, name in certificate.get("subjectAltName", ()):
            if kind == "URI" and name in self.node_uris.split(","):
                return str(name)
        error = ssl.SSLCertVerificationError()
        error.verify_message = f"name mismatch: it has none of the URIs {self.node_uris}"
        raise error

    def _shake_hands(self, endpoint: str, seconds: float, has_grpc_failed: bool) -> str | None:
        try:
            with self._connect(endpoint, seconds) as secure:
                if self.node_uris:
                    self._node_uri(secure)
                try:
                    secure.sendall(PREFACE)
                finally:
                    secure.recv(1)  # in TLS 1.3, a refusal of our certificate arrives after the handshake
                return NO_URIS if self.node_uris and has_grpc_failed else None
        except ssl.SSLCertVerificationError as error:
            theirs = describe(ssl.get_server_certificate(address_of(endpoint), timeout=seconds))
            return f"we do not trust the other end's certificate ({theirs}) with the CA file {self.ca}: {error.verify_message}"
        except ssl.SSLError as error:
            ours = describe(self.content[2].decode(errors="replace")) if self.content[2] else "none"
            return next((text.format(ours) for name, text in CAUSES.items() if str(error.reason).endswith(name)), None)
