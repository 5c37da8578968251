"""A CA and its certificates, made by `openssl`. Each file has a certificate and its key."""

import ssl
import subprocess
from pathlib import Path

NEW = "openssl req -x509 -config /dev/null -utf8 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256".split()


class Authority:
    def __init__(self, folder: Path) -> None:
        self.folder, self.file, self._key = folder, folder / "ca.pem", folder / "ca-key.pem"
        usage = ["-addext", "basicConstraints=critical,CA:TRUE", "-addext", "keyUsage=keyCertSign"]
        command = [*NEW, "-subj", "/CN=test CA", *usage, "-out", self.file, "-keyout", self._key]
        subprocess.run(command, check=True, capture_output=True)

    def server(self, ip: str) -> Path:
        return self._issue("server", "/CN=server", "extendedKeyUsage=serverAuth", f"subjectAltName=IP:{ip}")

    def client(self, name: str, subject: str) -> Path:
        """`subject` is in encoded order, such as /O=Acme/CN=shop. Kafka prints it in reverse."""
        return self._issue(name, subject, "extendedKeyUsage=clientAuth")

    def client_context(self, name: str, subject: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.file)
        context.load_cert_chain(self.client(name, subject))
        return context

    def _issue(self, name: str, subject: str, *extensions: str) -> Path:
        command = [*NEW, "-subj", subject, "-CA", self.file, "-CAkey", self._key, "-keyout", "-"]
        command += [word for extension in extensions for word in ("-addext", extension)]
        file = self.folder / f"{name}.pem"
        file.write_bytes(subprocess.run(command, check=True, capture_output=True).stdout)
        return file
