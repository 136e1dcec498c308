# SPDX-License-Identifier: Apache-2.0
"""A company's CA, played by the program openssl, and files that are replaced as Kubernetes replaces them."""

import os
import pathlib
import tempfile

from harness import process, settings
from harness.tls import Identity


class Issuer:
    """An intermediate CA. The CA file has only that CA, and not its root."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        self.folder.mkdir(parents=True, exist_ok=True)
        is_ca = ["basicConstraints=critical,CA:true", "keyUsage=critical,keyCertSign,cRLSign"]
        self._make("root", "root", [], *is_ca)
        self._make("ca", "issuing", self._signer("root"), *is_ca)

    def _signer(self, name):
        return ["-CA", f"{name}.pem", "-CAkey", f"{name}.key"]

    def _make(self, file, common_name, signer, *extensions):
        command = [
            "openssl",
            "req",
            "-config",
            "/dev/null",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-days",
            "1",
            "-subj",
            f"/CN={common_name}",
            "-keyout",
            f"{file}.key",
            "-out",
            f"{file}.pem",
            *signer,
        ]
        for extension in extensions:
            command += ["-addext", extension]
        code, _, errors = process.run(command, settings.timeout(30), directory=self.folder)
        assert code == 0, errors

    def issue(self, file, *names, common_name="service", usages="serverAuth,clientAuth"):
        """Make or renew a certificate, with a new key. names: such as "DNS:localhost"."""
        self._make(
            file,
            common_name,
            self._signer("ca"),
            f"extendedKeyUsage={usages}",
            *(["subjectAltName=" + ",".join(names)] if names else []),
        )
        return Identity(self.folder, file)


def project(volume, files):
    """Write {name: bytes} as the kubelet does: each name is a link through ..data, and only that link is switched."""
    volume.mkdir(exist_ok=True)
    version = pathlib.Path(tempfile.mkdtemp(prefix="..", dir=volume))
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(0o440)
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
    (volume / "..data_tmp").symlink_to(version.name)
    os.replace(volume / "..data_tmp", volume / "..data")
