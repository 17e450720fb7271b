"""The handshake between two nodes: authentication with the cluster secret, exchange of descriptors.

    dialer                                         acceptor
      HELLO     magic, versions, nonce         ->
                                               <-  CHALLENGE  version, nonce
      PROOF     purpose, descriptor, mac       ->
                                               <-  PROOF      purpose, descriptor, mac
      WELCOME                                  ->
                                               <-  ADMITTED   node id, join info   (purpose JOIN only)
                                               <-  WELCOME    (only to take an offered link)

Each frame is a u32 length (little-endian) and a msgpack map with its type in "type".  Either side may reply
REFUSED with a kind and a reason instead, and close the connection.  A mac is an HMAC-SHA256 with the secret
over role, version, both nonces, purpose and descriptor, so none of these can be replayed, reflected or
altered.  The acceptor sends its descriptor only to an authenticated dialer.

Within TLS a mac also covers the channel binding.  So somebody with a certificate of the same CA, such as a
client, can't relay the handshake between two nodes and read what follows.

While the secret is changed, an acceptor takes two, and answers with the one that the dialer has used.

A secret file may begin with a byte-order mark.  Release 3bb590a takes it for a part of the secret.  So a
dialer with such a file does, too, and an acceptor takes the secret with and without it.

Invariants: data from a peer is used only after its mac was verified; a frame has at most HANDSHAKE_BYTES_MAX
bytes.

This module does no I/O.  Each side of the handshake is a generator: it yields bytes to send, receives the
peer's next frame, and returns the peer's descriptor.  It raises PeerRefusedError, either as
`LocalRefusalError`, which has the bytes to send before closing, or as `RemoteRefusalError` with the peer's
reason.

Whether a node belongs to the cluster is decided by `HandshakeConfig.check_peer`
(`redraft.node.startup.bootstrap`).
"""

from __future__ import annotations

import hmac
import secrets
import struct
from codecs import BOM_UTF8
from collections.abc import Callable, Generator
from enum import StrEnum
from typing import Annotated, Final, NamedTuple, TypeAlias, TypeVar

import msgspec
from msgspec import Meta

from redraft.base.address import TlsPorts, join_host_port
from redraft.base.errors import PeerRefusedError
from redraft.base.limits import ADMISSION_BYTES_MAX, HANDSHAKE_BYTES_MAX, NODES_MAX, PORT_MAX
from redraft.node.transport.frames import PROTOCOL_VERSION

MAGIC: Final = "redraft peer"
OLDEST_VERSION: Final = 1
"""The oldest protocol version that this node supports."""
NONCE_BYTES: Final = 32
LENGTH: Final = struct.Struct("<I")

Port = Annotated[int, Meta(ge=1, le=PORT_MAX)]
HexId = Annotated[str, Meta(pattern="^[0-9a-f]{40}$")]
Nonce = Annotated[bytes, Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
SETTINGS_CHARACTERS_MAX: Final = 16_000
REASON_CHARACTERS_MAX: Final = 4000
Reason = Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]


class RefusalKind(StrEnum):
    """Why a peer is refused.  A new kind needs no new protocol version."""

    SECRET = "secret"  # noqa: S105  # a word, not a password
    VERSION = "version"
    LOCAL = "local"
    CLUSTER = "cluster"
    SETTINGS = "settings"
    WIPED = "wiped"
    REMOVED = "removed"
    IDENTITY = "identity"
    OLDER_COPY = "older copy"
    DUPLICATE = "duplicate"
    NOT_READY = "not ready"
    TLS = "tls"
    ADDRESS = "address"


class Purpose(StrEnum):
    """What a connection is for."""

    INTRODUCE = "introduce"
    """Exchange descriptors only.  The connection ends after the handshake, unless it becomes the link."""
    LINK = "link"
    """Establish a link."""
    KEEPALIVE = "keepalive"
    """To say that a busy node is alive (`redraft.node.transport.keepalive`), beside a link."""
    JOIN = "join"
    """Ask to become a member.  The reply follows once the cluster has decided."""


class BootstrapStage(StrEnum):
    """The progress of a node in forming its cluster (`redraft.node.startup.stages`)."""

    NEW = "new"
    PROMISED = "promised"
    FORMED = "formed"


class NodeDescriptor(msgspec.Struct, frozen=True):
    """Describes a node: ids, incarnation, addresses, and the cluster that it belongs to or is to form."""

    hex_id: HexId
    incarnation: Annotated[int, Meta(ge=1, lt=2**32)]
    host: Annotated[str, Meta(min_length=1, max_length=255)]
    client_port: Port
    primary_port: Port
    replica_port: Port
    peer_port: Port
    stage: BootstrapStage
    cluster_id: Annotated[str, Meta(max_length=40)]
    bootstrap_settings: Annotated[str, Meta(max_length=SETTINGS_CHARACTERS_MAX)] = msgspec.field(
        name="founding"
    )
    software: Annotated[str, Meta(max_length=40)]
    node_id: Annotated[int, Meta(ge=0, lt=2**32)] = 0
    """The numeric node id; 0 before the node is a member."""
    semantics: Annotated[int, Meta(ge=1)] = 1
    """The newest semantics version that the node knows (`redraft.commands.semantics`)."""
    start_id: Annotated[str, Meta(max_length=40)] = ""
    """Random for each start: tells two starts with the same incarnation apart."""
    seen_starts: Annotated[tuple[tuple[HexId, int, str], ...], Meta(max_length=NODES_MAX)] = ()
    """(hex id, incarnation, start id) of the last start of each other member that the node knows of."""
    tls_ports: TlsPorts | None = None
    machine: Annotated[str, Meta(pattern="^([0-9a-f]{40})?$")] = ""
    """The id of the node's machine (`redraft.topology.machines`); "" if that is its own hex id."""
    process: Annotated[int, Meta(ge=0, lt=NODES_MAX)] = 0
    auto_join: bool = False
    """Whether the node has that setting.  The next two fields are explained in `node.startup.stages`."""
    withdrawn_from: Annotated[tuple[HexId, ...], Meta(max_length=NODES_MAX)] = ()
    """The founders of its cluster, if it has withdrawn its promise."""
    abandoned: Annotated[str, Meta(max_length=40)] = ""
    """The id of a cluster that will never be formed."""
    offers_link: bool = False
    """Whether the acceptor may keep this introduction as the link (`redraft.node.transport.peers`)."""
    gathers: bool = False
    """Whether the node asks that a new cluster begin with its slots gathered."""

    @property
    def address(self) -> str:
        """HOST:PORT for clients, which identifies the node in messages to users."""
        return join_host_port(self.host, self.client_port)


class Refusal(NamedTuple):
    """Why a peer is refused: a kind for programs, and for users a reason that says what to do."""

    kind: str
    reason: str


class Hello(msgspec.Struct, frozen=True, tag_field="type", tag="hello"):
    """The dialer's first message."""

    magic: Annotated[str, Meta(pattern=f"^{MAGIC}$")]
    oldest: Annotated[int, Meta(ge=1)]
    newest: Annotated[int, Meta(ge=1)]
    nonce: Nonce


class Challenge(msgspec.Struct, frozen=True, tag_field="type", tag="challenge"):
    """The protocol version that the acceptor chose, and its nonce."""

    version: Annotated[int, Meta(ge=1)]
    nonce: Nonce


class Proof(msgspec.Struct, frozen=True, tag_field="type", tag="proof"):
    """An encoded descriptor, with proof that the sender knows the secret."""

    purpose: Purpose
    descriptor: bytes = msgspec.field(name="card")
    mac: bytes


class Welcome(msgspec.Struct, frozen=True, tag_field="type", tag="welcome"):
    """The dialer accepts the acceptor; or the acceptor takes an offered link."""


class Admitted(msgspec.Struct, frozen=True, tag_field="type", tag="admitted"):
    """The cluster made the dialer a member.  `join_info` is an encoded
    `redraft.node.startup.initial_cluster.JoinInfo`."""

    node_id: Annotated[int, Meta(ge=1, lt=2**32)]
    join_info: bytes = msgspec.field(name="charter")


class Refused(msgspec.Struct, frozen=True, tag_field="type", tag="refused"):
    """The sender refuses the peer and closes the connection."""

    kind: Annotated[str, Meta(max_length=40)]
    reason: Reason


HandshakeMessage: TypeAlias = Hello | Challenge | Proof | Welcome | Admitted | Refused
PeerCheck: TypeAlias = Callable[[NodeDescriptor, Purpose], Refusal | None]
"""Returns why an authenticated node is refused, or None."""

ExpectedT = TypeVar("ExpectedT", Hello, Challenge, Proof, Welcome, Admitted)
_encoder = msgspec.msgpack.Encoder()
_message: Final = msgspec.msgpack.Decoder(HandshakeMessage)
_descriptor: Final = msgspec.msgpack.Decoder(NodeDescriptor)


class LocalRefusalError(PeerRefusedError):
    """This node refuses the peer.  `frame` tells the peer; it is empty if the peer broke the protocol."""

    def __init__(self, refusal: Refusal | None, sentence: str = "") -> None:
        super().__init__(refusal.reason if refusal else sentence)
        self.kind = refusal.kind if refusal else ""
        self.frame = (
            _encode(Refused(refusal.kind, refusal.reason[:REASON_CHARACTERS_MAX])) if refusal else b""
        )


class RemoteRefusalError(PeerRefusedError):
    """The peer refuses this node.  It may be unauthenticated, so control characters are replaced."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__("".join(each if each.isprintable() else "?" for each in refusal.reason))
        self.kind = refusal.kind


class HandshakeConfig(NamedTuple):
    """This node's side: the secret (may be empty), its current descriptor, and the check of the peer."""

    secret: bytes
    descriptor: Callable[[], NodeDescriptor]
    check_peer: PeerCheck
    other_secret: bytes = b""
    """Accepted from dialers, too."""
    channel_binding: bytes = b""
    """Identifies the TLS connection, if there is one."""


class SessionKeys(NamedTuple):
    """Keys that only the two ends of one TLS connection know."""

    sending: bytes
    receiving: bytes


NO_KEYS: Final = SessionKeys(b"", b"")


class HandshakeResult(NamedTuple):
    """The result of a successful handshake."""

    peer: NodeDescriptor
    purpose: Purpose
    keys: SessionKeys = NO_KEYS


HandshakeSteps: TypeAlias = Generator[bytes, bytes, HandshakeResult]


def dialer_handshake(config: HandshakeConfig, purpose: Purpose) -> HandshakeSteps:
    """The dialer's side.  Once it has returned, the dialer sends WELCOME."""
    nonce = secrets.token_bytes(NONCE_BYTES)
    challenge = _decode((yield _encode(Hello(MAGIC, OLDEST_VERSION, PROTOCOL_VERSION, nonce))), Challenge)
    if not OLDEST_VERSION <= challenge.version <= PROTOCOL_VERSION:
        raise LocalRefusalError(_version_refusal(challenge.version, challenge.version))
    transcript = _Transcript(config.secret, challenge.version, nonce, challenge.nonce, config.channel_binding)
    descriptor = _encoder.encode(config.descriptor())
    answer = yield _encode(Proof(purpose, descriptor, transcript.mac(b"dialer", purpose, descriptor)))
    proof = _decode(answer, Proof)
    if proof.purpose != purpose:
        raise LocalRefusalError(None, "the peer replied for another purpose")
    peer = transcript.check(b"acceptor", proof)
    _check_peer(config, peer, purpose)
    return HandshakeResult(peer, purpose, transcript.keys(b"dialer", b"acceptor"))


WELCOME: Final = LENGTH.pack(len(_encoder.encode(Welcome()))) + _encoder.encode(Welcome())
"""Sent by the dialer once `dialer_handshake` has returned."""


def acceptor_handshake(config: HandshakeConfig) -> HandshakeSteps:
    """The acceptor's side.  It first yields no bytes, and returns when the dialer's Welcome has arrived."""
    hello = _decode((yield b""), Hello)
    version = min(hello.newest, PROTOCOL_VERSION)
    if not max(hello.oldest, OLDEST_VERSION) <= version:
        raise LocalRefusalError(_version_refusal(hello.oldest, hello.newest))
    nonce = secrets.token_bytes(NONCE_BYTES)
    transcript = _Transcript(config.secret, version, hello.nonce, nonce, config.channel_binding)
    proof = _decode((yield _encode(Challenge(version, nonce))), Proof)
    for secret in (_other_form(config.secret), config.other_secret, _other_form(config.other_secret)):
        other = transcript._replace(secret=secret)
        if secret and other.matches(b"dialer", proof):
            transcript = other
    peer = transcript.check(b"dialer", proof)
    _check_peer(config, peer, proof.purpose)
    descriptor = _encoder.encode(config.descriptor())
    answer = yield _encode(
        Proof(proof.purpose, descriptor, transcript.mac(b"acceptor", proof.purpose, descriptor))
    )
    _decode(answer, Welcome)
    return HandshakeResult(peer, proof.purpose, transcript.keys(b"acceptor", b"dialer"))


def decode_welcome(frame: bytes) -> None:
    """Raises PeerRefusedError unless a frame is WELCOME."""
    _decode(frame, Welcome)


def encode_join_reply(answer: Admitted | Refusal) -> bytes:
    """Encode the reply to a request to join."""
    if isinstance(answer, Refusal):
        return _encode(Refused(answer.kind, answer.reason[:REASON_CHARACTERS_MAX]))
    return _encode(answer)


def decode_join_reply(frame: bytes) -> Admitted:
    """Decode the reply to a request to join.  Raises PeerRefusedError if it is not an admission."""
    return _decode(frame, Admitted)


def decode_frame_length(length: bytes, bytes_max: int = HANDSHAKE_BYTES_MAX) -> int:
    """Decode the length of a frame.  Raises LocalRefusalError if it is out of range."""
    (size,) = LENGTH.unpack(length)
    if not 0 < size <= bytes_max:
        raise LocalRefusalError(None, "it does not use redraft's peer protocol")
    return int(size)


class _Transcript(NamedTuple):
    secret: bytes
    version: int
    dialer_nonce: bytes
    acceptor_nonce: bytes
    channel_binding: bytes

    def mac(self, role: bytes, purpose: Purpose, descriptor: bytes) -> bytes:
        fixed = b"%s %s %d\0" % (MAGIC.encode(), role, self.version) + self.dialer_nonce + self.acceptor_nonce
        authenticated = fixed + self.channel_binding + purpose.encode() + b"\0" + descriptor
        return hmac.digest(self.secret, authenticated, "sha256")

    def keys(self, own_role: bytes, other_role: bytes) -> SessionKeys:
        if not self.channel_binding:
            return NO_KEYS
        return SessionKeys(
            *(self.mac(role + b" key", Purpose.KEEPALIVE, b"") for role in (own_role, other_role))
        )

    def matches(self, role: bytes, proof: Proof) -> bool:
        return hmac.compare_digest(proof.mac, self.mac(role, proof.purpose, proof.descriptor))

    def check(self, role: bytes, proof: Proof) -> NodeDescriptor:
        if not self.matches(role, proof):
            raise LocalRefusalError(
                Refusal(
                    RefusalKind.SECRET,
                    "The two nodes have different cluster secrets (or only one has a secret): give every "
                    "node the same cluster_secret_file.",
                )
            )
        try:
            return _descriptor.decode(proof.descriptor)
        except msgspec.MsgspecError as error:
            raise LocalRefusalError(None, f"its node descriptor is invalid: {error}") from None


def _other_form(secret: bytes) -> bytes:
    """Return a secret without its byte-order mark, or with one if it has none; b"" if there is no secret."""
    if secret.startswith(BOM_UTF8):
        return secret.removeprefix(BOM_UTF8)
    return secret and BOM_UTF8 + secret


def _check_peer(config: HandshakeConfig, peer: NodeDescriptor, purpose: Purpose) -> None:
    refusal = config.check_peer(peer, purpose)
    if refusal is not None:
        raise LocalRefusalError(refusal)


def _version_refusal(oldest: int, newest: int) -> Refusal:
    theirs = f"{oldest}" if oldest == newest else f"{oldest} to {newest}"
    older = newest < OLDEST_VERSION
    return Refusal(
        RefusalKind.VERSION,
        f"One node supports peer protocol {theirs}, the other {OLDEST_VERSION} to {PROTOCOL_VERSION}: "
        f"upgrade the {'former' if older else 'latter'} (one version at a time in a rolling upgrade).",
    )


def _decode(frame: bytes, expected: type[ExpectedT]) -> ExpectedT:
    try:
        message = _message.decode(frame)
    except msgspec.MsgspecError:
        raise LocalRefusalError(None, "it does not use redraft's peer protocol") from None
    if isinstance(message, Refused):
        raise RemoteRefusalError(Refusal(message.kind, message.reason))
    if not isinstance(message, expected):
        raise LocalRefusalError(None, f"it sent {type(message).__name__} instead of {expected.__name__}")
    return message


def _encode(message: HandshakeMessage) -> bytes:
    body = _encoder.encode(message)
    assert len(body) <= (ADMISSION_BYTES_MAX if isinstance(message, Admitted) else HANDSHAKE_BYTES_MAX)
    return LENGTH.pack(len(body)) + body
