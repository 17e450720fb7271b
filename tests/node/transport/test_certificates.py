"""The expiry times that a node reports for its certificates."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from redraft.base.configuration.config import Config
from redraft.node.transport.certificates import load_contexts

CERTIFICATES = {
    "root": ("root", "root", 3000),
    "old-root": ("root", "root", -5),
    "middle": ("middle", "root", 2),
    "leaf": ("leaf", "middle", 365),
    "direct": ("leaf", "root", 400),
    "other": ("other", "other", 7),
    "dead": ("dead", "dead", -9),
}
"""The subject, the issuer and the days left of each certificate.  A subject has one key."""
KEYS = {subject: ec.generate_private_key(ec.SECP256R1()) for subject, _issuer, _days in CERTIFICATES.values()}
PEM = serialization.Encoding.PEM


def certificate(subject: str, issuer: str, days: int) -> bytes:
    names = [x509.Name.from_rfc4514_string(f"CN={each}") for each in (issuer, subject)]
    start, end = (datetime.now(UTC) + timedelta(each) for each in (-100, days))
    builder = x509.CertificateBuilder(*names, KEYS[subject].public_key(), 1000 + days, start, end)
    builder = builder.add_extension(x509.BasicConstraints(subject != "leaf", None), critical=True)
    return builder.sign(KEYS[issuer], hashes.SHA256()).public_bytes(PEM)


def write(path: Path, names: str) -> Path:
    key = KEYS["leaf"].private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    path.write_bytes(b"".join(certificate(*CERTIFICATES[each]) for each in names.split()) + key)
    return path


@pytest.mark.parametrize(
    ("files", "checks_clients", "days"),
    [
        ({"cert": "leaf middle"}, False, {"server": 2}),
        ({"cert": "leaf middle", "ca_cert": "root"}, False, {"server": 2, "ca": 3000}),
        ({"cert": "leaf", "ca_cert": "root middle"}, False, {"server": 2, "ca": 2}),
        ({"cert": "direct dead", "ca_cert": "dead other root"}, False, {"server": 400, "ca": 3000}),
        ({"cert": "direct", "ca_cert": "dead other root"}, True, {"server": 400, "ca": 7}),
        ({"cert": "direct", "ca_cert": "old-root root"}, True, {"server": 400, "ca": 3000}),
        ({"cert": "leaf middle", "ca_cert": "old-root other"}, True, {"server": 2, "ca": -5}),
        ({"cert": "leaf middle", "ca_cert": "dead other"}, True, {"server": 2, "ca": 7}),
        ({"cert": "direct", "ca_cert": "dead"}, True, {"server": 400, "ca": -9}),
        (
            {"cert": "direct", "client_cert": "leaf middle", "ca_cert": "dead root"},
            False,
            {"server": 400, "client": 2, "ca": 3000},
        ),
    ],
)
def test_expiry_covers_every_certificate_that_may_be_in_use(
    tmp_path: Path, files: dict[str, str], checks_clients: bool, days: dict[str, int]
) -> None:
    config = Config(
        tls_port=6000,
        tls_auth_clients="yes" if checks_clients else "no",
        tls_cluster="yes" if "client_cert" in files else "no",
        **{f"tls_{kind}_file": write(tmp_path / kind, names) for kind, names in files.items()},
    )
    expiry = load_contexts(config).expiry
    assert {kind: round((end - time.time()) / 86400) for kind, end in expiry.items()} == days
