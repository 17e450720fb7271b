"""The handshake in which two nodes prove that they know the cluster secret, and exchange descriptors.

    dialer                                         acceptor
      HELLO     magic, versions, nonce         ->
                                               <-  CHALLENGE  version, nonce
      PROOF     purpose, descriptor, mac       ->
                                               <-  PROOF      purpose, descriptor, mac
      WELCOME                                  ->
                                               <-  ADMITTED   node ID, join info   (purpose JOIN only)
                                               <-  WELCOME    (only to accept an offered link)

Each frame is a little-endian u32 length and a MessagePack map with a "type" field.  Instead of its next
message, either side may send REFUSED with a kind and a reason, and close the connection.  A connection that
sends anything else is closed without a reply.

    mac = HMAC-SHA256(secret, "redraft peer " role " " version NUL,
                      dialer's nonce, acceptor's nonce, channel binding, purpose NUL descriptor)

The role is "dialer" or "acceptor", so a proof can't be replayed, reflected or altered.  The channel binding
is the dialer's TLS Finished message, or empty without TLS.  It keeps another holder of a certificate from the
same CA, such as a client, from relaying the handshake and reading what follows.  A node that refuses an
authenticated peer adds a MAC with the role "refuser", and with the kind in place of the descriptor.

Without a configured secret, the key is empty, and the dialer adds a MAC for each generated secret that it has
(`redraft.node.control.cluster_users`).  The acceptor answers with the best key that both have.  If that is
the empty one, the peer is a *stranger*, and must also pass `check_stranger`.  A stranger that asks to join
sends its passwords, each encrypted with its own hash.  Only a node that has the hash can thus read one, and
the hash alone proves nothing.

During a secret rotation, the acceptor accepts both secrets and answers with the one that the dialer used.
Release 0.9 dials with the byte-order mark of its secret file, so an acceptor accepts each secret with and
without the mark.

Invariants:
- A peer's data is used only after its MAC is verified.
- The acceptor sends its descriptor only to an authenticated dialer.
- A frame has at most HANDSHAKE_BYTES_MAX bytes, except for ADMITTED (ADMISSION_BYTES_MAX).

This module does no I/O.  Each side is a generator that yields bytes to send, receives the peer's next frame,
and returns a `HandshakeResult`.  It raises `LocalRefusalError`, which contains the bytes to send before
closing, or `RemoteRefusalError`, which contains the peer's reason.  `HandshakeConfig.check_peer` decides
whether a node belongs to the cluster (`redraft.node.startup.bootstrap`).
"""

from __future__ import annotations

import hashlib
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
from redraft.base.apply_format import NODES_MAX
from redraft.base.errors import PeerRefusedError
from redraft.base.limits import ADMISSION_BYTES_MAX, HANDSHAKE_BYTES_MAX, PORT_MAX
from redraft.base.timing import UNKNOWN_TIMING, Timing
from redraft.commands.acl.rules import hash_password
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
JOIN_PASSWORDS_MAX: Final = 8
JOIN_PASSWORD_BYTES_MAX: Final = 1024
Reason = Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]


class RefusalKind(StrEnum):
    """The reasons for rejecting a peer.  Adding a reason needs no new protocol version.

    The rejected node:

        SECRET      has a different secret, or only one side has a secret
        PASSWORD    has neither the secret nor an administrator's password, and asks to join
        VERSION     has no protocol version in common, or doesn't know the cluster's semantics version
        LOCAL       is on another machine, and there is no secret
        CLUSTER     belongs to another cluster, or isn't a member
        SETTINGS    has different addresses, groups or replication factor during bootstrap
        WIPED       has a member's address but a different ID, because its disk was erased
        REMOVED     was removed from the cluster
        IDENTITY    has another node's data directory
        OLDER_COPY  runs on an old copy of its data directory: a higher incarnation was seen, or the same
                    incarnation with another `start_id`
        DUPLICATE   is a member at a new address that is still linked at its previous address
        NOT_READY   should try again, because the rejecting node is still starting
        TLS         connects without TLS to a node with `tls_cluster yes`, or has a bad certificate
        ADDRESS     is not the node that the dialer meant to reach
    """

    SECRET = "secret"  # noqa: S105  # a word, not a password
    PASSWORD = "password"  # noqa: S105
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
    """What the dialer wants to use a peer connection for."""

    INTRODUCE = "introduce"
    """Exchange descriptors only.  The connection ends after the handshake, unless it becomes the link."""
    LINK = "link"
    """Use the connection as the link between the two nodes.  Frames follow the handshake immediately."""
    KEEPALIVE = "keepalive"
    """Carry a busy node's keepalives, alongside the link (`redraft.node.transport.keepalive`)."""
    JOIN = "join"
    """Ask to join the cluster.  The reply follows once the topology group has decided."""


class BootstrapStage(StrEnum):
    """The progress of a node in forming its cluster (`redraft.node.startup.stages`)."""

    NEW = "new"
    PROMISED = "promised"
    FORMED = "formed"


class NodeDescriptor(msgspec.Struct, frozen=True):
    """What a node says about itself in the handshake: its identity, its addresses and its cluster.

    `hex_id` is generated at the node's first start, `incarnation` counts its starts, and `software` is its
    release.  In `bootstrap_settings`, a list of more than 64 initial nodes is replaced by its hash, and a
    node that must join says "an existing cluster".
    """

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
    """The numeric node ID, or 0 before the node is a member."""
    semantics: Annotated[int, Meta(ge=1)] = 1
    """The newest semantics version that the node knows (`redraft.commands.semantics`)."""
    start_id: Annotated[str, Meta(max_length=40)] = ""
    """A random value chosen at each start, which distinguishes two starts with the same incarnation."""
    seen_starts: Annotated[tuple[tuple[HexId, int, str], ...], Meta(max_length=NODES_MAX)] = ()
    """The last known start of each other member, as (hex ID, incarnation, start ID).

    This informs the peers that were down at the time of those starts.
    """
    tls_ports: TlsPorts | None = None
    machine: Annotated[str, Meta(pattern="^([0-9a-f]{40})?$")] = ""
    """The ID of the node's machine (`redraft.topology.machines`), or "" if it equals the node's hex ID.

    It is stored in the node's record when the node joins, along with `process`, its number on the machine.
    """
    process: Annotated[int, Meta(ge=0, lt=NODES_MAX)] = 0
    auto_join: bool = False
    """Whether the node has the `auto_join` setting on."""
    withdrawn_from: Annotated[tuple[HexId, ...], Meta(max_length=NODES_MAX)] = ()
    """The initial nodes' hex IDs, if this node withdrew its promise to them (`node.startup.stages`)."""
    abandoned: Annotated[str, Meta(max_length=40)] = ""
    """The ID of a cluster whose bootstrap was abandoned and can never finish (`node.startup.stages`)."""
    offers_link: bool = False
    """Whether the acceptor may keep this connection as the link (`redraft.node.transport.peers`)."""
    gathers: bool = False
    """Whether the node wants a new cluster to start with nearly all slots gathered in one group."""
    timing: Timing = UNKNOWN_TIMING
    restored: Annotated[str, Meta(max_length=SETTINGS_CHARACTERS_MAX)] = ""
    """The label of the backup that the node has loaded in order to found a cluster from it."""
    locality: Annotated[str, Meta(max_length=SETTINGS_CHARACTERS_MAX)] | None = None
    """The label by which to place a new cluster's replicas, or None if the node can't found one that way."""
    localities: Annotated[tuple[str, ...], Meta(max_length=NODES_MAX)] = ()
    """The founders' labels in the node's promise, until the cluster is formed."""
    bound_ip: Annotated[str, Meta(max_length=255)] = ""
    """The IP address on which the node accepts peers, unless it listens on all of them."""
    users: Annotated[str, Meta(max_length=64)] = ""
    """A fingerprint of a new node's configured users, if it has a configured secret with which to make it."""
    dialed: Annotated[str, Meta(max_length=300)] = ""
    """The address of the node that the dialer means to reach, if it knows that."""
    cluster_semantics: int = 0
    """The semantics version at which the node runs, or 0 while it is starting.  Release 0.9 omits it."""

    @property
    def address(self) -> str:
        """HOST:PORT for clients, which identifies the node in messages to users."""
        return join_host_port(self.host, self.client_port)


class Refusal(NamedTuple):
    """The rejection of a peer: a machine-readable kind, and a reason that tells users what to do."""

    kind: str
    reason: str


class Hello(msgspec.Struct, frozen=True, tag_field="type", tag="hello"):
    """The first handshake message, with the dialer's range of protocol versions and its nonce."""

    magic: Annotated[str, Meta(pattern=f"^{MAGIC}$")]
    oldest: Annotated[int, Meta(ge=1)]
    newest: Annotated[int, Meta(ge=1)]
    nonce: Nonce


class Challenge(msgspec.Struct, frozen=True, tag_field="type", tag="challenge"):
    """The protocol version that the acceptor chose, and its nonce."""

    version: Annotated[int, Meta(ge=1)]
    nonce: Nonce


class Proof(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="type", tag="proof"):
    """An encoded descriptor, with proof that the sender knows the secret."""

    purpose: Purpose
    descriptor: bytes = msgspec.field(name="card")
    mac: bytes
    other_macs: Annotated[tuple[bytes, ...], Meta(max_length=2)] = ()
    passwords: Annotated[tuple[bytes, ...], Meta(max_length=JOIN_PASSWORDS_MAX)] = ()


class Welcome(msgspec.Struct, frozen=True, tag_field="type", tag="welcome"):
    """The dialer's final handshake message.  The acceptor also sends it to accept an offered link."""


class Admitted(msgspec.Struct, frozen=True, tag_field="type", tag="admitted"):
    """The reply that admits a joining node to the cluster.

    `join_info` is an encoded `redraft.node.startup.initial_cluster.JoinInfo`.
    """

    node_id: Annotated[int, Meta(ge=1, lt=2**32)]
    join_info: bytes = msgspec.field(name="charter")


class Refused(msgspec.Struct, frozen=True, omit_defaults=True, tag_field="type", tag="refused"):
    """The sender refuses the peer and closes the connection."""

    kind: Annotated[str, Meta(max_length=40)]
    reason: Reason
    mac: bytes = b""


HandshakeMessage: TypeAlias = Hello | Challenge | Proof | Welcome | Admitted | Refused
PeerCheck: TypeAlias = Callable[[NodeDescriptor, Purpose], Refusal | None]
"""Returns the reason for rejecting an authenticated node, or None to accept it."""
Knows: TypeAlias = Callable[[bytes], bool]
"""Returns whether a stranger has sent the password that has a given hash."""

ExpectedT = TypeVar("ExpectedT", Hello, Challenge, Proof, Welcome, Admitted)
_encoder = msgspec.msgpack.Encoder()
_message: Final = msgspec.msgpack.Decoder(HandshakeMessage)
_descriptor: Final = msgspec.msgpack.Decoder(NodeDescriptor)


class LocalRefusalError(PeerRefusedError):
    """This node rejects the peer.  `frame` is the reply to send, or empty after a protocol violation."""

    def __init__(self, refusal: Refusal | None, sentence: str = "", mac: bytes = b"") -> None:
        super().__init__(refusal.reason if refusal else sentence)
        self.kind = refusal.kind if refusal else ""
        self.frame = (
            _encode(Refused(refusal.kind, refusal.reason[:REASON_CHARACTERS_MAX], mac)) if refusal else b""
        )


class RemoteRefusalError(PeerRefusedError):
    """The peer rejects this node.  Its reason is untrusted, so control characters are replaced."""

    def __init__(self, refusal: Refusal, mac: bytes = b"") -> None:
        super().__init__("".join(each if each.isprintable() else "?" for each in refusal.reason))
        self.kind, self.mac = refusal.kind, mac
        self.key: bytes | None = None
        """The key that the acceptor has proved with its refusal, if any.  A stranger's is empty."""


class HandshakeConfig(NamedTuple):
    """This node's inputs to a handshake: its secret (possibly empty), descriptor and peer check."""

    secret: bytes
    descriptor: Callable[[], NodeDescriptor]
    check_peer: PeerCheck
    other_secret: bytes = b""
    """A second secret that is also accepted from dialers, for use during a rotation."""
    channel_binding: bytes = b""
    """A value unique to the TLS connection, which the MAC covers.  It is empty without TLS."""
    generated_secrets: Callable[[], tuple[bytes, ...]] = tuple
    """Returns the secrets to use if none is configured."""
    check_stranger: PeerCheck = lambda _peer, _purpose: None
    passwords: tuple[bytes, ...] = ()
    """The passwords with which to ask to join if no secret is configured."""
    acceptor_socket: bytes = b""
    """The acceptor's end of the connection.  Passwords hold only there, so that they can't be relayed."""

    @property
    def secrets(self) -> tuple[bytes, ...]:
        """The keys with which this node dials, the best first.  The last is the one for `Proof.mac`."""
        return (self.secret,) if self.secret else (*self.generated_secrets(), b"")


class SessionKeys(NamedTuple):
    """The keys that authenticate keepalives, known only to the two ends of one TLS connection.

    A sender's key is the handshake MAC with the role "dialer key" or "acceptor key" and an empty descriptor.
    """

    sending: bytes
    receiving: bytes


NO_KEYS: Final = SessionKeys(b"", b"")


class HandshakeResult(NamedTuple):
    peer: NodeDescriptor
    purpose: Purpose
    keys: SessionKeys = NO_KEYS
    knows: Knows | None = None
    """What the dialer has proved instead of a secret, if it is a stranger."""


HandshakeSteps: TypeAlias = Generator[bytes, bytes, HandshakeResult]


def dialer_handshake(config: HandshakeConfig, purpose: Purpose) -> HandshakeSteps:
    """Run the dialer's side of the handshake.  The caller must then send WELCOME."""
    nonce = secrets.token_bytes(NONCE_BYTES)
    challenge = _decode((yield _encode(Hello(MAGIC, OLDEST_VERSION, PROTOCOL_VERSION, nonce))), Challenge)
    if not OLDEST_VERSION <= challenge.version <= PROTOCOL_VERSION:
        raise LocalRefusalError(_version_refusal(challenge.version, challenge.version))
    transcript = _Transcript(config.secret, challenge.version, nonce, challenge.nonce, config.channel_binding)
    descriptor = _encoder.encode(config.descriptor())
    keys = config.secrets
    *other_macs, mac = (transcript._replace(secret=key).mac(b"dialer", purpose, descriptor) for key in keys)
    passwords = tuple(
        transcript.crypt(each, hash_password(each), config.acceptor_socket + descriptor)
        for each in config.passwords
        if purpose == Purpose.JOIN and not config.secret and len(each) <= JOIN_PASSWORD_BYTES_MAX
    )
    answer = yield _encode(Proof(purpose, descriptor, mac, tuple(other_macs), passwords[:JOIN_PASSWORDS_MAX]))
    try:
        proof = _decode(answer, Proof)
    except RemoteRefusalError as error:
        for key in keys:
            if hmac.compare_digest(
                error.mac, transcript._replace(secret=key).refusal_mac(purpose, error.kind)
            ):
                error.key = key
        raise
    if proof.purpose != purpose:
        raise LocalRefusalError(None, "the peer replied for another purpose")
    transcript = transcript.with_key_of(b"acceptor", proof, keys)
    peer = _checked_peer(config, proof, transcript)
    return HandshakeResult(peer, purpose, transcript.keys(b"dialer", b"acceptor"))


WELCOME: Final = LENGTH.pack(len(_encoder.encode(Welcome()))) + _encoder.encode(Welcome())
"""The encoded Welcome frame, which the dialer sends after `dialer_handshake` returns."""


def acceptor_handshake(config: HandshakeConfig) -> HandshakeSteps:
    """Run the acceptor's side of the handshake until Welcome arrives.  The first yield is empty."""
    hello = _decode((yield b""), Hello)
    version = min(hello.newest, PROTOCOL_VERSION)
    if not max(hello.oldest, OLDEST_VERSION) <= version:
        raise LocalRefusalError(_version_refusal(hello.oldest, hello.newest))
    nonce = secrets.token_bytes(NONCE_BYTES)
    transcript = _Transcript(config.secret, version, hello.nonce, nonce, config.channel_binding)
    proof = _decode((yield _encode(Challenge(version, nonce))), Proof)
    others = filter(None, (_other_form(config.secret), config.other_secret, _other_form(config.other_secret)))
    transcript = transcript.with_key_of(b"dialer", proof, (*config.secrets, *others))
    peer = _checked_peer(config, proof, transcript)
    descriptor = _encoder.encode(config.descriptor())
    answer = yield _encode(
        Proof(proof.purpose, descriptor, transcript.mac(b"acceptor", proof.purpose, descriptor))
    )
    _decode(answer, Welcome)

    def knows(hashed: bytes) -> bool:
        context = config.acceptor_socket + proof.descriptor
        sent = (hash_password(transcript.crypt(each, hashed, context)) for each in proof.passwords)
        return any(hmac.compare_digest(each, hashed) for each in sent)

    keys = transcript.keys(b"acceptor", b"dialer")
    return HandshakeResult(peer, proof.purpose, keys, None if transcript.secret else knows)


def decode_welcome(frame: bytes) -> None:
    """Raise PeerRefusedError unless the frame is WELCOME."""
    _decode(frame, Welcome)


def encode_join_reply(answer: Admitted | Refusal) -> bytes:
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

    def refusal_mac(self, purpose: Purpose, kind: str) -> bytes:
        return self.mac(b"refuser", purpose, kind.encode())

    def keys(self, own_role: bytes, other_role: bytes) -> SessionKeys:
        if not self.channel_binding:
            return NO_KEYS
        return SessionKeys(
            *(self.mac(role + b" key", Purpose.KEEPALIVE, b"") for role in (own_role, other_role))
        )

    def with_key_of(self, role: bytes, proof: Proof, keys: tuple[bytes, ...]) -> _Transcript:
        """Return the transcript with the first key that has made the proof.  Raises LocalRefusalError."""
        for key in keys:
            transcript = self._replace(secret=key)
            mac = transcript.mac(role, proof.purpose, proof.descriptor)
            if any(hmac.compare_digest(each, mac) for each in (proof.mac, *proof.other_macs)):
                return transcript
        raise LocalRefusalError(
            Refusal(
                RefusalKind.SECRET,
                "The two nodes have different cluster secrets (or only one has a secret): give every "
                "node the same cluster_secret_file.",
            )
        )

    def crypt(self, password: bytes, hashed: bytes, context: bytes) -> bytes:
        """Encrypt or decrypt a password, with a key stream that only this handshake uses for this hash."""
        key = self._replace(secret=hashed).mac(b"password", Purpose.JOIN, context)
        stream = hashlib.shake_256(key).digest(len(password))
        return (int.from_bytes(password) ^ int.from_bytes(stream)).to_bytes(len(password))


def _other_form(secret: bytes) -> bytes:
    """Add a byte-order mark to a secret, or remove it if present.  An empty secret stays empty."""
    if secret.startswith(BOM_UTF8):
        return secret.removeprefix(BOM_UTF8)
    return secret and BOM_UTF8 + secret


def _checked_peer(config: HandshakeConfig, proof: Proof, transcript: _Transcript) -> NodeDescriptor:
    """Return the descriptor in a verified proof, or raise LocalRefusalError if the peer isn't accepted."""
    try:
        peer = _descriptor.decode(proof.descriptor)
    except msgspec.MsgspecError as error:
        raise LocalRefusalError(None, f"its node descriptor is invalid: {error}") from None
    refusal = config.check_peer(peer, proof.purpose)
    if refusal is None and not transcript.secret:
        refusal = config.check_stranger(peer, proof.purpose)
    if refusal is not None:
        raise LocalRefusalError(refusal, mac=transcript.refusal_mac(proof.purpose, refusal.kind))
    return peer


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
        raise RemoteRefusalError(Refusal(message.kind, message.reason), message.mac)
    if not isinstance(message, expected):
        raise LocalRefusalError(None, f"it sent {type(message).__name__} instead of {expected.__name__}")
    return message


def _encode(message: HandshakeMessage) -> bytes:
    body = _encoder.encode(message)
    assert len(body) <= (ADMISSION_BYTES_MAX if isinstance(message, Admitted) else HANDSHAKE_BYTES_MAX)
    return LENGTH.pack(len(body)) + body
