"""Loads certificates into TLS contexts, and explains TLS failures in plain sentences.

The node tests a certificate before using it, by doing a handshake with itself.  A certificate that has
expired, or that other nodes would reject, therefore never replaces a working one.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, cast

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.node.transport.channel_binding import binding_of, note_bindings

_VERIFY_MODES: Final = {"yes": ssl.CERT_REQUIRED, "optional": ssl.CERT_OPTIONAL, "no": ssl.CERT_NONE}
_VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_IGNORE_DATES: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which Python has no name."""

_Chain = list[Mapping[str, object]]
"""The fields of some certificates, from the leaf towards the root."""

_EXPIRED: Final = "has expired: renew it"
_FOREIGN: Final = "is not signed by a trusted CA: it belongs to another cluster, or the CA file lacks its CA"
_WRONG_USE: Final = "is not meant for this use: connecting needs clientAuth, accepting needs serverAuth"
_OUT_OF_DATE: Final = {9: "is not valid yet: check the clocks", 10: _EXPIRED}
_VERIFY_ERRORS: Final = _OUT_OF_DATE | dict.fromkeys((2, 7, 18, 19, 20, 21), _FOREIGN) | {26: _WRONG_USE}
"""Maps OpenSSL's X509_V_ERR codes to descriptions of the problem with the other side's certificate."""
_ALERTS: Final = {
    "CERTIFICATE_EXPIRED": _EXPIRED,
    "UNKNOWN_CA": _FOREIGN,
    "DECRYPT_ERROR": _FOREIGN,  # The signer is a different CA with the same name.
    "UNSUPPORTED_CERTIFICATE": _WRONG_USE,
    "BAD_CERTIFICATE": "was refused: it may be for another host name, or not valid yet",
    "CERTIFICATE_REQUIRED": "is missing, and the other side requires one",
}
"""Maps the TLS alerts that the other side sends to descriptions of the problem with our certificate."""


class TlsContexts(NamedTuple):
    """A node's TLS contexts.  A context is None if the settings don't enable it."""

    clients: ssl.SSLContext | None = None
    acceptor: ssl.SSLContext | None = None
    """The TLS context for incoming connections from other nodes."""
    dialer: ssl.SSLContext | None = None
    expiry: Mapping[str, int] = {}
    """The Unix expiry times of the `server` and `client` chains, and of the first `ca` that may be in use."""
    names: Collection[tuple[str, str]] = ()
    """The subject alternative names of the server certificate, as (kind, name)."""


def load_contexts(config: Config) -> TlsContexts:
    """Build TLS contexts from the configured certificate files.  Raises ConfigError."""
    if config.tls_cert_file is None:
        return TlsContexts()
    presented = _check_dates(config, config.tls_cert_file)
    names = cast("Collection[tuple[str, str]]", presented[0].get("subjectAltName", ()) if presented else ())
    clients = _clients_context(config) if config.tls_port else None
    if not config.has_tls_ca:
        return TlsContexts(clients, expiry=_expiry(config, presented, []), names=names)
    acceptor, dialer = _context(config, server_side=True), _context(config, server_side=False)
    if not _has_tls_unique(config):
        note_bindings(acceptor)
        note_bindings(dialer)
    if config.tls_cluster == "no":
        return TlsContexts(clients, acceptor, expiry=_expiry(config, presented, []), names=names)
    try:
        client_chain = _verified_chain(_handshake_in_memory(dialer, acceptor)[1])
    except ssl.SSLError as error:
        raise ConfigError(explain(error, own="this node", other="this node")) from None
    return TlsContexts(clients, acceptor, dialer, _expiry(config, presented, client_chain), names)


def _expiry(config: Config, presented: _Chain, client_chain: _Chain) -> dict[str, int]:
    """Return the time at which each kind of certificate stops working.

    A certificate counts if one of the node's own chains uses it.  Clients may rely on any other one that the
    node presents, or on any CA if they have certificates.  Those count unless they have already expired.
    """
    server_chain, authorities = _server_chain(config) if config.has_tls_ca else ([], [])
    used = [each for each in authorities if each in server_chain + client_chain]
    checks_clients = config.tls_port and config.tls_auth_clients != "no"
    others = (_unexpired(authorities) or authorities) if checks_clients else []
    kinds = {
        "server": server_chain[:-1] + _unexpired(presented) if server_chain else presented,
        "client": client_chain[:-1] or client_chain,
        "ca": server_chain[-1:] + client_chain[-1:] + used + others,
    }
    return {kind: min(map(_end_of, chain)) for kind, chain in kinds.items() if chain}


def _server_chain(config: Config) -> tuple[_Chain, _Chain]:
    """Return the chain from the server's certificate to one of the node's CAs, if any, and those CAs."""
    client, server = _context(config, server_side=False), _context(config, server_side=True)
    server.verify_mode = ssl.CERT_NONE
    for flags in (0, _IGNORE_DATES):  # A CA that was renewed takes precedence over its expired copy.
        client.verify_flags |= flags
        with suppress(ssl.SSLError):
            return _verified_chain(_handshake_in_memory(client, server)[0]), list(client.get_ca_certs())
    return [], list(client.get_ca_certs())


def _verified_chain(end: ssl.SSLObject) -> _Chain:
    """Use a private method, because the public one of Python 3.13 doesn't decode the certificates."""
    return [each.get_info() for each in end._sslobj.get_verified_chain()]  # type: ignore[attr-defined]


def _unexpired(certificates: _Chain) -> _Chain:
    return [each for each in certificates if _end_of(each) > time.time()]


def _end_of(certificate: Mapping[str, object]) -> int:
    return ssl.cert_time_to_seconds(str(certificate["notAfter"]))


def load_certificate(context: ssl.SSLContext, certificate: Path, key: Path | None, passphrase: str) -> None:
    """Load a certificate into a context.  Without `key`, its file must hold the key.  Raises ConfigError."""
    _check_readable(certificate, "The certificate file")
    _check_readable(key or certificate, "The key file")
    try:
        # The passphrase is never None, which would make OpenSSL prompt at the terminal.
        context.load_cert_chain(certificate, key, passphrase)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"The certificate {certificate} can't be used with the key {key or certificate} "
            f"({_reason(error)}): both must be PEM files and belong together, and an encrypted key needs "
            "its passphrase."
        ) from None


def load_authorities(context: ssl.SSLContext, file: Path | None, directory: Path | None = None) -> None:
    """Make a context trust the CAs in a file, a directory or both.  Raises ConfigError."""
    if file is not None:
        _check_readable(file, "The CA file")
    try:
        if directory is not None and not directory.is_dir():
            raise ConfigError(f"The CA directory {directory} does not exist.")
        context.load_verify_locations(file, directory)
    except OSError as error:
        raise ConfigError(f"No CA can be read from {file or directory} ({_reason(error)}).") from None


def explain(error: ssl.SSLError, *, own: str, other: str) -> str:
    """Return a sentence that explains a TLS error.  `own` and `other` name the two sides."""
    if isinstance(error, ssl.SSLCertVerificationError):
        fault = _VERIFY_ERRORS.get(error.verify_code, f"is not valid: {error.verify_message.rstrip('.')}")
        return f"The certificate of {other} {fault}."
    reason = error.reason or ""
    if (alert := reason.partition("_ALERT_")[2]) in _ALERTS:
        return f"The certificate of {own} {_ALERTS[alert]}."
    if reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return f"The certificate of {other} is missing."
    if reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return f"What {other} has sent is not TLS: check the port."
    return f"TLS with {other} has failed: {_reason(error)}."


def _context(config: Config, *, server_side: bool) -> ssl.SSLContext:
    """Return a context for mutual TLS 1.3.

    Host names aren't checked, because nodes authenticate with the cluster secret (`handshake`).
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server_side else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    if server_side:
        context.num_tickets = 0  # A resumed session would skip certificate verification.
    if server_side or config.tls_client_cert_file is None:
        assert config.tls_cert_file is not None
        load_certificate(context, config.tls_cert_file, config.tls_key_file, config.tls_key_file_pass)
    else:
        passphrase = config.tls_client_key_file_pass
        load_certificate(context, config.tls_client_cert_file, config.tls_client_key_file, passphrase)
    if config.has_tls_ca:
        load_authorities(context, config.tls_ca_cert_file, config.tls_ca_cert_dir)
    return context


def _clients_context(config: Config) -> ssl.SSLContext:
    context = _context(config, server_side=True)
    context.verify_mode = _VERIFY_MODES[config.tls_auth_clients]
    versions = [_VERSIONS[name] for name in config.tls_protocols or _VERSIONS]
    context.minimum_version, context.maximum_version = min(versions), max(versions)
    if config.tls_ciphers:
        try:
            context.set_ciphers(config.tls_ciphers)
        except (ssl.SSLError, ValueError):
            raise ConfigError("tls_ciphers selects no cipher: `openssl ciphers` lists them.") from None
    return context


def _check_dates(config: Config, certificate: Path) -> _Chain:
    """Raise ConfigError if a certificate is expired or not yet valid, regardless of its issuer.

    Return the certificates in its file, or none if it fails verification for another reason.
    """
    server = _context(config, server_side=True)
    server.verify_mode = ssl.CERT_NONE
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname = False
    client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    load_authorities(client, certificate)
    try:
        return [_verified_chain(_handshake_in_memory(client, server)[0])[0], *client.get_ca_certs()]
    except ssl.SSLError as error:  # Leave any other problem for clients to judge.
        if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _OUT_OF_DATE:
            raise ConfigError(f"The certificate {certificate} {_OUT_OF_DATE[error.verify_code]}.") from None
        return []


def _has_tls_unique(config: Config) -> bool:
    """Try a handshake, because `ssl.CHANNEL_BINDING_TYPES` doesn't distinguish the versions of TLS."""
    client, server = _context(config, server_side=False), _context(config, server_side=True)
    client.verify_mode = server.verify_mode = ssl.CERT_NONE
    try:
        return all(map(binding_of, _handshake_in_memory(client, server)))
    except ssl.SSLError:  # A certificate that can't do TLS 1.3 may still serve clients.
        return False


def _handshake_in_memory(client: ssl.SSLContext, server: ssl.SSLContext) -> tuple[ssl.SSLObject, ...]:
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)
    while not all(end.version() for end in ends):
        for end in ends:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    return ends


def _check_readable(path: Path, what: str) -> None:
    try:
        if not path.is_file():  # Opening a pipe would block the node.
            raise ConfigError(f"{what} {path} does not exist, or is no regular file.")
        path.open("rb").close()
    except OSError as error:
        raise ConfigError(f"{what} {path} can't be read: {error.strerror}.") from None


def _reason(error: Exception) -> str:
    return (getattr(error, "reason", None) or "unreadable").lower().replace("_", " ")
