# SPDX-License-Identifier: Apache-2.0
"""Reads the certificate files, and explains why a handshake has failed."""

import os
import pathlib
import re
import ssl
import time
from typing import Any

Path = str | os.PathLike[str] | None
CAUSES = {  # by the end of OpenSSL's name for the error
    "WRONG_VERSION_NUMBER": "the other end answered TLS with plain text; turn TLS on at both ends or at neither",
    "UNKNOWN_CA": "the other end does not trust the CA of our certificate ({}); make one with the cluster's CA",
    "CERTIFICATE_EXPIRED": "the other end rejected our certificate ({}) as expired; renew it with 'lockstep cert'",
    "HANDSHAKE_FAILURE": "the other end expects another cluster than our certificate names ({}); check the address",
    "BAD_CERTIFICATE": "the other end rejected our certificate ({}); check the clocks",
    "UNSUPPORTED_CERTIFICATE": "the other end rejected our certificate ({}); "
    "list its certificate_name, or use 'lockstep cert client'",
}


def describe(pem: str) -> str:
    """Return a certificate's name and validity period.

    The standard library has no X.509 parser, so this searches the DER bytes. Use the result only in error messages.
    """
    der = ssl.PEM_cert_to_DER_cert(re.findall("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", pem, re.S)[0])

    # The byte before a short DER string is its length.
    at = der.find(b"lockstep://")
    name = der[at : at + der[at - 1]].decode(errors="replace") if at > 0 else "no lockstep name"

    # The first two timestamps are notBefore and notAfter: UTCTime, or GeneralizedTime with a century.
    dates = re.findall(r"(?:\x17\x0d|\x18\x0f(\d\d))" + r"(\d\d)" * 6 + "Z", der.decode("latin-1"))[:2]
    return f"{name}, valid " + " to ".join(
        "{}{}-{}-{} {}:{}:{} UTC".format(century or 20, *rest) for century, *rest in dates
    )


class Identity:
    """The files of a client. A path that is None comes from the environment. Without any file: plain text."""

    def __init__(self, ca: Path, certificate: Path, key: Path, node_uris: str | None) -> None:
        given = {"LOCKSTEP_CA": ca, "LOCKSTEP_CERTIFICATE": certificate, "LOCKSTEP_KEY": key}
        self.ca, self.certificate, self.key = (
            os.environ.get(name) if path is None else os.fspath(path) for name, path in given.items()
        )
        if (self.certificate or self.key) and not (self.ca and self.certificate and self.key):
            raise ValueError("TLS: a certificate needs its key and the CA; name all three files")

        self.node_uris = os.environ.get("LOCKSTEP_NODE_URIS", "") if node_uris is None else node_uris
        if self.node_uris and not self.ca:
            raise ValueError("TLS: the nodes' URIs need a CA file; name it")

        self.content: tuple[bytes | None, ...] = (None, None, None)
        self.context: ssl.SSLContext | None = None
        try:
            self._read()
        except OSError as error:
            raise ValueError(f"TLS: {self.ca}, {self.certificate} and {self.key} cannot be used: {error}") from None

    def _read(self) -> bool:
        """Load the files, and return whether they have changed."""
        self.read_at = time.monotonic()
        content = tuple(
            pathlib.Path(path).read_bytes() if path else None for path in (self.ca, self.key, self.certificate)
        )
        if content == self.content:
            return False

        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags = ssl.VERIFY_X509_PARTIAL_CHAIN  # the file may have an intermediate CA
        context.check_hostname = not self.node_uris
        context.hostname_checks_common_name = False  # gRPC ignores it beside any alternative name
        context.set_alpn_protocols(["h2"])
        if self.certificate:
            context.load_cert_chain(self.certificate, self.key)

        self.content = content
        self.context = context
        return True

    def renew(self, age: float) -> bool:
        """Reload the files unless they were read within the last `age` seconds. Returns whether they have changed."""
        try:
            return time.monotonic() >= self.read_at + age and self._read()
        except OSError:
            return False  # the files are half replaced, so the previous content stays

    def check_uris(self, certificate: Any) -> None:
        """If node_uris is set, raise an SSLError unless the node's certificate has one of those URIs (C17)."""
        if not self.node_uris:
            return

        uris = {name for kind, name in certificate.get("subjectAltName", ()) if kind == "URI"}
        if uris.isdisjoint(self.node_uris.split(",")):
            error = ssl.SSLCertVerificationError()
            error.verify_message = f"name mismatch: it has none of the URIs {self.node_uris}"
            raise error

    def explain(self, error: ssl.SSLError, host: str, port: int) -> str | None:
        """Return the cause of a failed handshake, or None if TLS is not the problem. May block."""
        if isinstance(error, ssl.SSLCertVerificationError):
            # The error does not include the rejected certificate, so fetch it again without verification.
            try:
                theirs = describe(ssl.get_server_certificate((host, port), timeout=10))
            except OSError:
                theirs = "which it has not shown again"
            return (
                f"we do not trust the other end's certificate ({theirs}) "
                f"with the CA file {self.ca}: {error.verify_message}"
            )

        _, _, certificate = self.content
        ours = describe(certificate.decode(errors="replace")) if certificate else "none"
        return next((text.format(ours) for name, text in CAUSES.items() if str(error.reason).endswith(name)), None)
