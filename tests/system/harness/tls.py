# SPDX-License-Identifier: Apache-2.0
"""Certificates for the system tests, made by `lockstep cert`, in the form that each kind of client needs."""

import json
import pathlib
import ssl

import grpc

from harness import process, settings

ALL_PERMISSIONS = ["monitor", "read", "write", "operate", "tail", "deploy", "backup"]


class Identity:
    """The files of a client or a node. Without a name: nobody, with only the CA."""

    def __init__(self, folder, name=None):
        self.name, self.ca = name, folder / "ca.pem"
        self.certificate, self.key = (name and folder / f"{name}.{ending}" for ending in ("pem", "key"))

    def grpc(self):
        return grpc.ssl_channel_credentials(
            *(file and file.read_bytes() for file in (self.ca, self.key, self.certificate))
        )

    def ssl(self, protocols=("http/1.1",)):
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | ssl.VERIFY_X509_STRICT  # the defaults since Python 3.13
        context.set_alpn_protocols(protocols)
        if self.name:
            context.load_cert_chain(self.certificate, self.key)
        return context

    def expires_s(self):
        """By the certificate itself: the clock of time(2) lags a few milliseconds, so "now plus --valid" may be a
        second off."""
        out = process.run([settings.PROGRAM, "cert", "show", self.certificate, "-o", "json"])[1]
        return json.loads(out)["certificates"][0]["expires_s"]

    def environment(self):
        """For the commands of lockstep and the clients of examples/."""
        files = {"LOCKSTEP_CA": self.ca, "LOCKSTEP_CERTIFICATE": self.certificate, "LOCKSTEP_KEY": self.key}
        return {name: str(file) for name, file in files.items() if file}

    def flags(self):
        """For the commands of lockstep."""
        return ["--ca", self.ca, *(["--certificate", self.certificate, "--key", self.key] if self.name else [])]


class Authority:
    """A new CA in a folder. node() and client() make or renew a certificate, and take flags such as "--valid", "5s"."""

    def __init__(self, folder, cluster):
        self.folder = pathlib.Path(folder)
        self.nobody = Identity(self.folder)
        self.cert("ca", "--cluster", cluster)

    def cert(self, *words):
        code, _, errors = process.run([settings.PROGRAM, "cert", *words, "--dir", self.folder], settings.timeout(30))
        assert code == 0, errors

    def node(self, name, *flags, host="127.0.0.1"):
        self.cert("node", name, "--host", host, *flags)
        return Identity(self.folder, name)

    def client(self, name, *flags):
        self.cert("client", name, *flags)
        return Identity(self.folder, name)
