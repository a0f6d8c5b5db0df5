"""The credentials that `geminga cluster up --secure` writes for clients."""

import ssl
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pulsar


@dataclass(frozen=True)
class Credentials:
    """The files with which a client verifies the broker and authenticates."""

    ca_file: Path
    token_file: Path

    def python_options(self) -> dict[str, Any]:
        """Arguments for `pulsar.Client`."""
        return {
            "tls_trust_certs_file_path": str(self.ca_file),
            "tls_validate_hostname": True,
            "authentication": pulsar.AuthenticationToken(self.token_file.read_text()),
        }

    def go_flags(self) -> list[str]:
        """Flags for tests/clients/go/scenario."""
        return ["-ca", str(self.ca_file), "-token", str(self.token_file)]

    def send(self, request: urllib.request.Request) -> None:
        request.add_header("Authorization", f"Bearer {self.token_file.read_text()}")
        urllib.request.urlopen(request, timeout=10, context=ssl.create_default_context(cafile=self.ca_file)).close()
