"""Tokens, keys and certificates."""

import base64
import hmac
import ipaddress
import json
from datetime import datetime, timedelta, timezone
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

SECRET = b"a secret key of at least 32 bytes"
LOCALHOST = x509.DNSName("localhost")
LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))


def token(role: str, **claims: object) -> str:
    def encode(data: bytes) -> bytes:
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, {"sub": role, **claims}))
    return (signed + b"." + encode(hmac.digest(SECRET, signed, "sha256"))).decode()


def write_key(root: Path, name: str) -> rsa.RSAPrivateKey:
    """Writes NAME.key and NAME.pub."""
    key = rsa.generate_private_key(65537, 2048)
    (root / f"{name}.key").touch(0o600)
    (root / f"{name}.key").write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (root / f"{name}.pub").write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    return key


def write_certificates(root: Path, ca: str, **issued: list[x509.GeneralName]) -> None:
    """Writes NAME.pem and NAME.key for a new CA and for each certificate in `issued`, whose values are its hosts."""
    keys = {name: write_key(root, name) for name in (ca, *issued)}
    now = datetime.now(timezone.utc)
    for name, key in keys.items():
        issuer, subject = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (ca, name))
        builder = (
            x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
            .not_valid_before(now - timedelta(hours=1))
            .not_valid_after(now + timedelta(days=30))
            .add_extension(x509.BasicConstraints(name == ca, None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(keys[ca].public_key()), critical=False)
        )
        if name == ca:
            only_signs_certificates = x509.KeyUsage(False, False, False, False, False, True, False, False, False)
            builder = builder.add_extension(only_signs_certificates, critical=True)
        elif issued[name]:
            builder = builder.add_extension(x509.SubjectAlternativeName(issued[name]), critical=False)
        (root / f"{name}.pem").write_bytes(builder.sign(keys[ca], hashes.SHA256()).public_bytes(Encoding.PEM))


def write_files(root: Path) -> None:
    """Writes the certificates `ca`, `server` and `app`, the key of the tokens, and a token of the role `app`."""
    write_certificates(root, "ca", server=[LOCALHOST], app=[])
    (root / "secret.key").write_bytes(SECRET)
    (root / "app.token").write_text(token("app"))
