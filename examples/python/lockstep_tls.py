# SPDX-License-Identifier: Apache-2.0
"""TLS for lockstep_client.py: reads the certificate files, and finds out why a handshake fails. grpcio hides the cause,
so diagnose() repeats the handshake with the module ssl."""
import os
import pathlib
import re
import socket
import ssl
import time

import grpc

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
CAUSES = {  # by the end of OpenSSL's name for the error
    "WRONG_VERSION_NUMBER": "the other end answered TLS with plain text; turn TLS on at both ends or at neither",
    "UNKNOWN_CA": "the other end does not trust the CA of our certificate ({}); make one with the cluster's CA",
    "CERTIFICATE_EXPIRED": "the other end refused our certificate ({}) as expired; renew it with 'lockstep cert'",
    "HANDSHAKE_FAILURE": "the other end expects another cluster than our certificate names ({}); check the address",
    "BAD_CERTIFICATE": "the other end refused our certificate ({}); check the clocks",
    "UNSUPPORTED_CERTIFICATE": "the other end refused our certificate ({}); list its certificate_name, or use 'lockstep cert client'",
}


def describe(pem):
    """Return a certificate's name and dates, for messages only. The standard library has no parser, so this searches."""
    der = ssl.PEM_cert_to_DER_cert(re.search(f"{ssl.PEM_HEADER}.*?{ssl.PEM_FOOTER}", pem, re.S)[0])
    at = der.find(b"lockstep://")
    name = der[at:at + der[at - 1]].decode(errors="replace") if at > 0 else "no lockstep name"
    dates = re.findall(r"(?:\x17\x0d|\x18\x0f(\d\d))" + r"(\d\d)" * 6 + "Z", der.decode("latin-1"))[:2]
    return f"{name}, valid " + " to ".join("{}{}-{}-{} {}:{}:{} UTC".format(century or 20, *rest) for century, *rest in dates)


def address_of(endpoint):
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), port


class Identity:
    """The files of a client. A path that is None comes from the environment. Without any file: plain text."""

    def __init__(self, ca=None, certificate=None, key=None, node_uris=None):
        given = {"LOCKSTEP_CA": ca, "LOCKSTEP_CERTIFICATE": certificate, "LOCKSTEP_KEY": key}
        self.ca, self.certificate, self.key = (os.environ.get(name) if path is None else path for name, path in given.items())
        if (self.certificate or self.key) and not (self.ca and self.certificate and self.key):
            raise ValueError("TLS: a certificate needs its key and the CA; name all three files")
        self.node_uris = os.environ.get("LOCKSTEP_NODE_URIS") if node_uris is None else node_uris
        if self.node_uris and not self.ca:
            raise ValueError("TLS: the nodes' URIs need a CA file; name it")
        self.content, self.context, self.read_at = (None, None, None), None, 0.0
        try:
            self._read()
        except OSError as error:
            raise ValueError(f"TLS: {self.ca}, {self.certificate} and {self.key} cannot be used: {error}") from None

    def _read(self):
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

    def renew(self, age):
        """Read the files if they were last read `age` seconds ago or earlier. Returns whether there is new content."""
        try:
            return time.monotonic() >= self.read_at + age and self._read()
        except OSError:
            return False  # the files are half replaced, so the previous content stays

    def channel(self, endpoint, options, seconds):
        """Return a new channel; None if there are node_uris, and the endpoint shows none of them now."""
        if not self.ca:
            return grpc.insecure_channel(endpoint, options)
        if self.node_uris:
            # grpcio can expect only one name, so a first handshake finds the node's URI. The brackets keep grpcio from
            # taking the URI's colon for the beginning of a port.
            try:
                with self._connect(endpoint, seconds) as secure:
                    uri = self._node_uri(secure)
            except OSError:
                return None
            options = [*options, ("grpc.ssl_target_name_override", f"[{uri}]"), ("grpc.default_authority", address_of(endpoint)[0])]
        return grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(*self.content), options)

    def diagnose(self, endpoint, seconds):
        """Return why the handshake with this endpoint fails; None if TLS is not the problem."""
        try:
            return self._shake_hands(endpoint, seconds) if self.ca else None
        except OSError:
            return None

    def _connect(self, endpoint, seconds):
        with socket.create_connection(address_of(endpoint), seconds) as plain:
            return self.context.wrap_socket(plain, server_hostname=address_of(endpoint)[0])

    def _node_uri(self, secure):
        for kind, name in secure.getpeercert().get("subjectAltName", ()):
            if kind == "URI" and name in self.node_uris.split(","):
                return name
        error = ssl.SSLCertVerificationError()
        error.verify_message = f"name mismatch: it has none of the URIs {self.node_uris}"
        raise error

    def _shake_hands(self, endpoint, seconds):
        try:
            with self._connect(endpoint, seconds) as secure:
                if self.node_uris:
                    self._node_uri(secure)
                try:
                    secure.sendall(PREFACE)
                finally:
                    secure.recv(1)  # in TLS 1.3, a refusal of our certificate arrives after the handshake
                return None
        except ssl.SSLCertVerificationError as error:
            theirs = describe(ssl.get_server_certificate(address_of(endpoint), timeout=seconds))
            return f"we do not trust the other end's certificate ({theirs}) with the CA file {self.ca}: {error.verify_message}"
        except ssl.SSLError as error:
            ours = describe(self.content[2].decode(errors="replace")) if self.certificate else "none"
            return next((text.format(ours) for name, text in CAUSES.items() if str(error.reason).endswith(name)), None)
