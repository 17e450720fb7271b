"""The handshake between two nodes in memory, and the ways in which it fails."""

from __future__ import annotations

from typing import Any
from unittest.mock import ANY

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from redraft.base.errors import PeerRefusedError
from redraft.base.limits import HANDSHAKE_BYTES_MAX
from redraft.commands.acl.rules import hash_password
from redraft.node.transport import handshake
from redraft.node.transport.frames import PROTOCOL_VERSION
from redraft.node.transport.handshake import (
    LENGTH,
    WELCOME,
    BootstrapStage,
    HandshakeConfig,
    HandshakeResult,
    HandshakeSteps,
    LocalRefusalError,
    NodeDescriptor,
    PeerCheck,
    Purpose,
    Refusal,
    RefusalKind,
    RemoteRefusalError,
    acceptor_handshake,
    decode_frame_length,
    dialer_handshake,
)
from tests.rules import checks, cluster_rules

SECRET = b"0123456789abcdef"
MARKED = b"\xef\xbb\xbf" + SECRET


def descriptor(number: int) -> NodeDescriptor:
    return NodeDescriptor(
        hex_id=f"{number:040x}",
        incarnation=1,
        host="127.0.0.1",
        client_port=6379 + number,
        primary_port=7379 + number,
        replica_port=8379 + number,
        peer_port=16379 + number,
        stage=BootstrapStage.FORMED,
        cluster_id="c" * 40,
        bootstrap_settings="settings",
        software="0.1.0",
    )


def config(
    number: int, secret: bytes = SECRET, check_peer: PeerCheck = lambda peer, purpose: None
) -> HandshakeConfig:
    return HandshakeConfig(secret, lambda: descriptor(number), check_peer)


class Run:
    """Exchanges frames between two sides until both have ended, and keeps what they returned or raised."""

    def __init__(self, dialer: HandshakeSteps, acceptor: HandshakeSteps) -> None:
        self.sides = {"dialer": dialer, "acceptor": acceptor}
        self.ends: dict[str, HandshakeResult | PeerRefusedError] = {}
        self.sent: list[tuple[str, bytes]] = []
        assert self.step("acceptor", None) == b""
        turn, frame = "dialer", self.step("dialer", None)
        while frame:
            self.sent.append((turn, frame))
            turn = "acceptor" if turn == "dialer" else "dialer"
            if turn in self.ends:
                break
            frame = self.step(turn, self.body(frame))

    @staticmethod
    def body(frame: bytes) -> bytes:
        assert decode_frame_length(frame[:4]) == len(frame) - 4
        return frame[4:]

    def step(self, name: str, received: bytes | None) -> bytes:
        side = self.sides[name]
        try:
            return next(side) if received is None else side.send(received)
        except StopIteration as end:
            self.ends[name] = end.value
            return WELCOME if name == "dialer" else b""
        except LocalRefusalError as error:
            self.ends[name] = error
            return error.frame
        except RemoteRefusalError as error:
            self.ends[name] = error
            return b""

    def refusal(self) -> tuple[Any, Any]:
        """Which side refused, and with which kind.  Both must have the same reason."""
        ours = next((name, end) for name, end in self.ends.items() if isinstance(end, LocalRefusalError))
        theirs = next(end for end in self.ends.values() if isinstance(end, RemoteRefusalError))
        assert str(ours[1]) == str(theirs)
        assert ours[1].kind == theirs.kind
        return ours[0], theirs.kind


@pytest.mark.parametrize("purpose", list(Purpose))
@pytest.mark.parametrize("secret", [SECRET, b""])
def test_handshake_exchanges_descriptors(purpose: Purpose, secret: bytes) -> None:
    """With the same secret, or none on both sides, each gets the other's descriptor and the purpose."""
    run = Run(dialer_handshake(config(1, secret), purpose), acceptor_handshake(config(2, secret)))
    assert run.ends == {
        "dialer": HandshakeResult(descriptor(2), purpose),
        "acceptor": HandshakeResult(descriptor(1), purpose, knows=None if secret else ANY),
    }


@checks(cluster_rules.PEERS_AUTHENTICATE)
@pytest.mark.parametrize("other", [b"another secret...", b"", SECRET + b"x"])
def test_handshake_refuses_a_different_secret(other: bytes) -> None:
    """A node with a different secret, or none, gets a reason and no descriptor."""
    run = Run(dialer_handshake(config(1, other), Purpose.LINK), acceptor_handshake(config(2)))
    assert run.refusal() == ("acceptor", RefusalKind.SECRET)
    assert "cluster_secret_file" in str(run.ends["dialer"])
    assert not any(f"{2:040x}".encode() in frame for _name, frame in run.sent)


@pytest.mark.parametrize("dialer", [SECRET, MARKED])
@pytest.mark.parametrize("acceptor", [SECRET, MARKED])
def test_handshake_accepts_a_secret_with_a_byte_order_mark(dialer: bytes, acceptor: bytes) -> None:
    """Release 0.9 dials with the mark."""
    run = Run(dialer_handshake(config(1, dialer), Purpose.LINK), acceptor_handshake(config(2, acceptor)))
    assert all(isinstance(end, HandshakeResult) for end in run.ends.values())


@checks(cluster_rules.PEERS_AUTHENTICATE)
def test_handshake_refuses_an_acceptor_without_the_secret() -> None:
    """An impostor can only reflect the dialer's messages, which is no valid proof."""
    dialer = dialer_handshake(config(1), Purpose.LINK)
    next(dialer)
    challenge = handshake._encode(handshake.Challenge(1, bytes(32)))
    proof = dialer.send(challenge[4:])
    with pytest.raises(LocalRefusalError, match="different cluster secrets"):
        dialer.send(proof[4:])


@checks(cluster_rules.PEERS_AUTHENTICATE)
def test_handshake_proofs_cannot_be_replayed() -> None:
    """A replayed handshake is refused, for the nonce differs."""
    run = Run(dialer_handshake(config(1), Purpose.LINK), acceptor_handshake(config(2)))
    recorded = [frame for name, frame in run.sent if name == "dialer"]
    acceptor = acceptor_handshake(config(2))
    next(acceptor)
    acceptor.send(recorded[0][4:])
    with pytest.raises(LocalRefusalError, match="different cluster secrets"):
        acceptor.send(recorded[1][4:])


@checks(cluster_rules.PEERS_AUTHENTICATE)
@pytest.mark.parametrize("stranger", [1, 2])
def test_node_without_the_generated_secret_is_a_stranger_in_both_directions(stranger: int) -> None:
    def side(number: int, *secrets: bytes) -> HandshakeConfig:
        refusal = Refusal(RefusalKind.SECRET, "a stranger") if secrets else None
        return config(number, b"")._replace(
            generated_secrets=lambda: secrets, check_stranger=lambda *_: refusal
        )

    def ends(*secrets: bytes) -> list[object]:
        one, two = (side(number, *(secrets if number == stranger else [SECRET])) for number in (1, 2))
        return list(Run(dialer_handshake(one, Purpose.LINK), acceptor_handshake(two)).ends.values())

    assert all(isinstance(end, HandshakeResult) and end.knows is None for end in ends(b"other", SECRET))
    for secrets in ((), (b"other",)):
        assert all(isinstance(end, PeerRefusedError) for end in ends(*secrets))


@pytest.mark.parametrize(
    ("password", "dialed", "is_known"),
    [(b"sesame", b"here", True), (b"sesame", b"a relay", False), (hash_password(b"sesame"), b"here", False)],
)
def test_stranger_proves_a_password_only_to_the_port_that_it_has_dialed(
    password: bytes, dialed: bytes, is_known: bool
) -> None:
    """Neither the password nor its hash is on the wire, and the hash is not enough."""
    new = config(1, b"")._replace(passwords=(b"other", password), acceptor_socket=dialed)
    member = config(2, b"")._replace(acceptor_socket=b"here")
    run = Run(dialer_handshake(new, Purpose.JOIN), acceptor_handshake(member))
    assert run.ends["acceptor"].knows(hash_password(b"sesame")) == is_known
    assert not any(password in frame for _, frame in run.sent)


def test_handshake_proofs_cover_descriptor_and_purpose() -> None:
    """A changed descriptor or purpose invalidates the proof."""
    for change in ({"purpose": Purpose.INTRODUCE}, {"descriptor": handshake._encoder.encode(descriptor(3))}):
        dialer, acceptor = dialer_handshake(config(1), Purpose.LINK), acceptor_handshake(config(2))
        next(acceptor)
        proof = dialer.send(acceptor.send(next(dialer)[4:])[4:])
        message = handshake._message.decode(proof[4:])
        changed = msgspec.structs.replace(message, **change)
        with pytest.raises(LocalRefusalError) as refused:
            acceptor.send(handshake._encode(changed)[4:])
        assert refused.value.kind == RefusalKind.SECRET


@pytest.mark.parametrize("refuser", ["dialer", "acceptor"])
def test_handshake_sends_the_reason_of_a_refusal(refuser: str) -> None:
    """Whichever side refuses, both get kind and reason."""

    def refuse(peer: NodeDescriptor, purpose: Purpose) -> Refusal | None:
        return Refusal(RefusalKind.WIPED, "You were wiped.")

    peer_checks: dict[str, PeerCheck] = {refuser: refuse}
    accepts: PeerCheck = lambda peer, purpose: None  # noqa: E731
    run = Run(
        dialer_handshake(config(1, check_peer=peer_checks.get("dialer", accepts)), Purpose.LINK),
        acceptor_handshake(config(2, check_peer=peer_checks.get("acceptor", accepts))),
    )
    assert run.refusal() == (refuser, RefusalKind.WIPED)


@checks(cluster_rules.PEERS_AUTHENTICATE)
@pytest.mark.parametrize("shared", [SECRET, b""])
def test_refusal_proves_a_key_only_for_its_kind_and_its_handshake(shared: bytes) -> None:
    one = config(1, b"")._replace(generated_secrets=lambda: (SECRET,))
    two = config(2, shared, lambda *_: Refusal(RefusalKind.NOT_READY, "Wait."))

    def proved(*, is_replayed: bool = False, **change: object) -> bytes | None:
        dialer, acceptor = dialer_handshake(one, Purpose.LINK), acceptor_handshake(two)
        next(acceptor)
        challenge = acceptor.send(next(dialer)[4:])[4:]
        with pytest.raises(LocalRefusalError) as sent:
            acceptor.send(dialer.send(challenge)[4:])
        if is_replayed:
            next(dialer := dialer_handshake(one, Purpose.LINK))
            dialer.send(challenge)
        refused = msgspec.structs.replace(handshake._message.decode(sent.value.frame[4:]), **change)
        with pytest.raises(RemoteRefusalError) as received:
            dialer.send(handshake._encode(refused)[4:])
        return received.value.key

    assert proved() == shared
    assert proved(kind="removed") is proved(mac=b"") is proved(is_replayed=True) is None


@pytest.mark.parametrize(("oldest", "newest"), [(7, 9), (1, 1)])
def test_handshake_refuses_incompatible_versions(
    monkeypatch: pytest.MonkeyPatch, oldest: int, newest: int
) -> None:
    """Without a common protocol version, the reason names both ranges and the node to upgrade."""
    dialer = dialer_handshake(config(1), Purpose.LINK)
    hello = handshake._encode(handshake.Hello(handshake.MAGIC, oldest, newest, bytes(32)))
    next(dialer)
    if newest == 1:
        monkeypatch.setattr(handshake, "OLDEST_VERSION", 3)
        monkeypatch.setattr(handshake, "PROTOCOL_VERSION", 4)
    acceptor = acceptor_handshake(config(2))
    next(acceptor)
    with pytest.raises(LocalRefusalError, match=r"upgrade the (former|latter)") as refused:
        acceptor.send(hello[4:])
    assert refused.value.kind == RefusalKind.VERSION
    assert ("former" in str(refused.value)) == (newest == 1)
    with pytest.raises(RemoteRefusalError, match="upgrade"):
        dialer.send(refused.value.frame[4:])


def test_handshake_chooses_the_newest_common_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """A newer node uses the older one's version."""
    acceptor = acceptor_handshake(config(2))
    next(acceptor)
    hello = handshake._encode(handshake.Hello(handshake.MAGIC, 1, 9, bytes(32)))
    challenge = handshake._message.decode(acceptor.send(hello[4:])[4:])
    assert isinstance(challenge, handshake.Challenge)
    assert challenge.version == PROTOCOL_VERSION


@given(st.binary(max_size=300))
def test_handshake_does_not_answer_invalid_bytes(noise: bytes) -> None:
    """A peer that does not follow the protocol gets no reply."""
    acceptor = acceptor_handshake(config(2))
    next(acceptor)
    with pytest.raises(LocalRefusalError, match=r"protocol|instead of") as refused:
        acceptor.send(noise)
    assert refused.value.frame == b""


@pytest.mark.parametrize("size", [0, HANDSHAKE_BYTES_MAX + 1, int.from_bytes(b"GET ", "little")])
def test_handshake_frames_are_bounded(size: int) -> None:
    """A length above the limit, such as the first bytes of an HTTP request, is refused at once."""
    with pytest.raises(LocalRefusalError, match="does not use"):
        decode_frame_length(LENGTH.pack(size))


def test_handshake_refuses_messages_out_of_order() -> None:
    """A WELCOME instead of a HELLO is refused."""
    acceptor = acceptor_handshake(config(2))
    next(acceptor)
    with pytest.raises(LocalRefusalError, match="Welcome instead of Hello"):
        acceptor.send(WELCOME[4:])


def test_handshake_reasons_stay_one_line() -> None:
    """The reason of an unauthenticated peer has no control characters and a limited length."""
    dialer = dialer_handshake(config(1), Purpose.LINK)
    next(dialer)
    with pytest.raises(RemoteRefusalError) as refused:
        dialer.send(LocalRefusalError(Refusal("odd", "a\nb\x1b[2J" + "c" * 9000)).frame[4:])
    assert str(refused.value).startswith("a?b?[2Jcc")
    assert len(str(refused.value)) == handshake.REASON_CHARACTERS_MAX
