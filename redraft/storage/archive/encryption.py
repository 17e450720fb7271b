"""Encrypts the contents of backups and archives in the age format (https://age-encryption.org/v1).

    plaintext = magic u32, length u32, context, data

The *context* says where the data belongs, so a ciphertext that was moved elsewhere is rejected.  It has the
form of a skippable Zstandard frame, so `age -d | zstd -d` unpacks compressed data.

No error quotes what was given as a key, because it may be a private one.  pyrage is imported at first use.
"""

# ruff: noqa: PLC0415 - a node without encryption does not load pyrage

from __future__ import annotations

import io
import json
import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from redraft.base.configuration.setting_types import age_keys
from redraft.base.errors import PRIVATE_KEY, ConfigError, RedraftError
from redraft.base.limits import MIB

AGE_MAGIC: Final = b"age-encryption.org/"
IDENTITY_FILE_BYTES_MAX: Final = MIB
LABEL_CHARACTERS: Final = 16
"""The length of a public key's label, which is enough to identify the key but not to encrypt with it."""

_SKIPPABLE_MAGIC: Final = 0x184D2A50
_POST_QUANTUM: Final = (
    "a post-quantum key, which is not supported: make an X25519 key with `age-keygen -o FILE`, without -pq."
)


class DecryptionError(RedraftError):
    """The private key is missing or wrong, or the data was altered.

    It is not a CorruptionError, because readers treat those as the result of a crash and continue.
    """


class _YieldingBuffer(io.BytesIO):
    """Lets a node's event loop run while another thread encrypts a large value.

    pyrage never releases the GIL, but the interpreter can switch threads in a method written in Python.
    """

    def write(self, data: Any) -> int:
        return super().write(data)


class Keys:
    """Holds the public keys that data is encrypted for, and the private keys that decrypt it."""

    def __init__(self, recipients: Iterable[str] = (), identities: Iterable[Path] = ()) -> None:
        """Parse public keys, separated by commas or spaces, and read identity files; raises ConfigError."""
        words = (word for text in recipients for word in age_keys(text) or [""])
        self.recipients = tuple(map(_parse_recipient, words))
        self.identities = tuple(identity for path in identities for identity in _read_identities(path))
        self.labels = tuple(sorted({f"{str(each)[:LABEL_CHARACTERS]}..." for each in self.recipients}))
        """The abbreviated public keys by which manifests and messages name the recipients."""

    def prepare_to_verify(self) -> None:
        """Ensure that this process can decrypt what it encrypts; raises DecryptionError for a wrong identity.

        Without an identity, this adds a key pair that is never stored and has no label.
        """
        if self.recipients and not self.identities:
            import pyrage

            self.identities = (pyrage.x25519.Identity.generate(),)
            self.recipients += (self.identities[0].to_public(),)
        elif self.recipients and {*map(str, self.recipients)}.isdisjoint(
            str(each.to_public()) for each in self.identities
        ):
            raise DecryptionError("The --identity belongs to no --recipient, so it couldn't read the backup.")

    def encrypt(self, data: bytes, context: bytes) -> bytes:
        """Return an age file that the identity of any recipient decrypts."""
        import pyrage

        output = _YieldingBuffer()
        pyrage.encrypt_io(io.BytesIO(_prefix(context) + data), output, self.recipients)
        return output.getvalue()

    def decrypt(self, ciphertext: bytes, context: bytes, subject: str) -> bytes:
        """Return the data, or raise a DecryptionError whose message begins with `subject`."""
        import pyrage

        if not self.identities:
            raise DecryptionError(f"{subject} is encrypted: pass its private key with --identity FILE.")
        try:
            plaintext: bytes = pyrage.decrypt(ciphertext, self.identities)
        except (pyrage.DecryptError, OSError):
            raise DecryptionError(
                f"{subject} can't be decrypted with the given --identity: it needs another key, or it has "
                "been altered."
            ) from None
        if not plaintext.startswith(prefix := _prefix(context)):
            raise DecryptionError(f"{subject} has been altered: its readable and encrypted parts disagree.")
        return plaintext[len(prefix) :]


def show_encryption(labels: tuple[str, ...]) -> str:
    """Return the words that complete "The backup is", given `Keys.labels`."""
    return f"encrypted (for {', '.join(labels)})" if labels else "not encrypted"


def _prefix(context: bytes) -> bytes:
    return struct.pack("<II", _SKIPPABLE_MAGIC, len(context)) + context


def _parse_recipient(text: str) -> Any:
    import pyrage

    try:
        return pyrage.x25519.Recipient.from_str(text)
    except (pyrage.RecipientError, UnicodeError):
        if text.lower().startswith("age1pq1"):
            raise ConfigError(f"A recipient is {_POST_QUANTUM}") from None
        problem = "a private key" if PRIVATE_KEY.search(text) else "not a valid key"
        raise ConfigError(
            f"A recipient is {problem}: give the public key that `age-keygen -y FILE` prints, which has 62 "
            "characters and begins with age1."
        ) from None


def _read_identities(path: Path) -> list[Any]:
    import pyrage

    identities, problem = [], "no private key: give the file that age-keygen wrote."
    for number, line in enumerate(_read_text(path).splitlines(), 1):
        if "Public key:" in line.partition("#")[0]:  # age-keygen prints this line to stderr.
            continue
        for key in age_keys(line):
            if key.upper().startswith("AGE-SECRET-KEY-PQ-"):
                problem = _POST_QUANTUM
                continue
            try:
                identities.append(pyrage.x25519.Identity.from_str(key))
            except pyrage.IdentityError:
                raise ConfigError(
                    f"Line {number} of {path} is not a private key of the form AGE-SECRET-KEY-1...; SSH "
                    "keys, plugins and files with a passphrase are not supported. Decrypt such a file with "
                    "`--identity <(age -d FILE)`, or make a key with `age-keygen -o FILE`."
                ) from None
    if not identities:
        raise ConfigError(f"{path} contains {problem}")
    return identities


def _read_text(path: Path) -> str:
    """Read an identity file, which may be a pipe.  Windows PowerShell saves a program's output as UTF-16."""
    if PRIVATE_KEY.search(str(path)):
        raise ConfigError("--identity takes the name of a file, not the private key itself.")
    try:
        with path.open("rb") as file:
            data = file.read(IDENTITY_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"The identity file {path} can't be read: {error.strerror}.") from None
    if len(data) > IDENTITY_FILE_BYTES_MAX:
        raise ConfigError(f"{path} is too large to be an identity file.")
    return data.decode(json.detect_encoding(data), "replace")


NO_KEYS: Final = Keys()
