"""Encrypted backups are tested with keys from `age-keygen`, and with the `age` program as the oracle."""

from __future__ import annotations

import json
import os
import shutil
import struct
import subprocess
from zlib import crc32

import msgspec
import pytest
import zstandard

from redraft.base.configuration.config_loader import load_config
from redraft.base.errors import ConfigError
from redraft.cli.main import run
from redraft.storage.archive.encryption import IDENTITY_FILE_BYTES_MAX, NO_KEYS, DecryptionError, Keys
from redraft.storage.archive.frames import HEADER_BYTES, Frame, Kind, frames_of, intact_frames
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.download import take_backup
from redraft.tools.backup.manifest import MANIFEST, UNFINISHED, BackupError, sha256_of, write_json
from redraft.tools.backup.state import open_backup

pytestmark = pytest.mark.skipif(not shutil.which("age"), reason="age is not installed")


class KeyPair:
    def __init__(self, file):
        subprocess.run(["age-keygen", "-o", file], check=True, capture_output=True)
        self.file = file
        self.public, self.private = file.read_text().split()[-2:]
        self.writer, self.reader = Keys([self.public]), Keys(identities=[file])


@pytest.fixture
def ada(tmp_path):
    return KeyPair(tmp_path / "ada.txt")


@pytest.fixture
def bob(tmp_path):
    return KeyPair(tmp_path / "bob.txt")


@pytest.fixture
def redraft(capsys):
    return lambda *words: (run(list(map(str, words))), "".join(capsys.readouterr()))


def back_up(site, directory, keys, since=None):
    return take_backup(
        site.endpoint(1),
        directory,
        since=since,
        keys=keys,
        connect=site.connect,
        sleep=lambda _: site.run(20),
    )


def names_in(directory, keys):
    with open_backup(Chain(directory, keys=keys)) as state:
        return {each.key for each in state.records()}


def with_mended_checksums(frame):
    body = frame[HEADER_BYTES:]
    fields = frame[: HEADER_BYTES - 12] + struct.pack("<II", len(body), crc32(body))
    return fields + struct.pack("<I", crc32(fields)) + body


@pytest.mark.parametrize("size", [0, 300_000])
def test_age_decrypts_a_frame_for_each_recipient(ada, bob, size):
    data = os.urandom(size)
    body = Frame(Kind.ENTRIES, data, 1, 2, 3).encode(Keys([f"{ada.public}, {bob.public}\n"]))[HEADER_BYTES:]
    for each in (ada, bob):
        plain = subprocess.check_output(["age", "-d", "-i", each.file], input=body)
        assert plain[:29].hex() == "502a4d1815000000010100000002000000000000000300000000000000"
        assert zstandard.ZstdDecompressor().stream_reader(plain, read_across_frames=True).read() == data


def test_a_changed_frame_is_rejected_and_not_taken_for_a_torn_one(ada, tmp_path):
    data, path = Frame(Kind.ENTRIES, b"data", 1, 2, 3).encode(ada.writer), tmp_path / "frames"
    body = range(HEADER_BYTES, len(data))
    flipped = [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in (*range(4, 25), *body)]
    for changed in (*flipped, *(data[:at] for at in body), data + b"x"):
        path.write_bytes(with_mended_checksums(changed))
        assert len(list(intact_frames(path))) == 1
        (frame,) = frames_of(path, keys=ada.reader)
        with pytest.raises(DecryptionError, match="altered"):
            frame.read()


def test_a_chain_is_restored_and_reveals_neither_data_nor_slots(site, ada, bob, tmp_path):
    client, first, second = site.client(), tmp_path / "first", tmp_path / "second"
    for name in ("kept", "deleted"):
        client.call("SET", name, 1)
    back_up(site, first, ada.writer)
    client.call("DEL", "deleted")
    client.call("SET", "added", 1)
    back_up(site, second, ada.writer, Chain(first, keys=ada.reader))
    assert names_in(second, Keys(identities=[bob.file, ada.file])) == {b"kept", b"added"}
    for path in (*first.glob("group-*"), *second.glob("group-*")):
        for number, frame in enumerate(frames_of(path), 1):
            assert frame.stored_body().startswith(b"age-encryption.org/v1\n")
            assert frame.kind == Kind.ENTRIES or frame.first == frame.last in (0, number)
    assert Chain(second, keys=ada.reader).manifest.initial_topology.startswith(b"age-encryption.org/v1\n")
    assert ada.public not in (second / MANIFEST).read_text()


def test_a_backup_is_resumed_with_the_same_public_key_only(site, ada, bob):
    def interrupt(_node, words):
        if words[0] == "BACKUP-LOG":
            site.client().call("SET", "logged", 1)
            site.run(100)
        elif words[0] == "BACKUP-INSTANT":
            raise KeyboardInterrupt

    site.before_call = interrupt
    with pytest.raises(KeyboardInterrupt):
        back_up(site, site.backup_dir, ada.writer)
    before = {path: path.read_bytes() for path in site.backup_dir.glob("group-*")}
    assert any(data for path, data in before.items() if path.suffix == ".log")
    assert json.loads((site.backup_dir / UNFINISHED).read_text())["parent"] is None, "0.3 must refuse it"
    site.before_call = lambda _node, _words: None
    for keys in (NO_KEYS, bob.writer):
        with pytest.raises(BackupError, match="use the same recipients"):
            back_up(site, site.backup_dir, keys)
    back_up(site, site.backup_dir, ada.writer)
    assert all(path.read_bytes().startswith(data) for path, data in before.items())
    assert names_in(site.backup_dir, ada.reader) == {b"logged"}


def test_plain_and_encrypted_backups_are_not_mixed(site, ada, bob, tmp_path, redraft):
    plain, encrypted, new = tmp_path / "plain", tmp_path / "encrypted", tmp_path / "new"
    assert (back_up(site, plain, NO_KEYS).format, back_up(site, encrypted, ada.writer).format) == (2, 3)
    for parent, keys in ((plain, ada.writer), (encrypted, NO_KEYS), (encrypted, bob.writer)):
        with pytest.raises(BackupError, match="use the same recipients"):
            back_up(site, new, keys, Chain(parent, keys=ada.reader))
    with pytest.raises(BackupError, match="add --recipient"):
        back_up(site, new, ada.reader)
    assert not new.exists()
    assert "is not encrypted" in redraft("backup", "verify", plain, "--identity", ada.file)[1]


def test_verify_needs_the_right_key_and_the_original_manifest(site, ada, bob, redraft, monkeypatch):
    def check(code, words):
        result = redraft("backup", "verify", site.backup_dir)
        assert (result[0], words in result[1]) == (code, True), result

    manifest = back_up(site, site.backup_dir, ada.writer)
    check(1, "pass its private key with --identity")
    monkeypatch.setenv("REDRAFT_IDENTITY", str(bob.file))
    check(1, "needs another key")
    monkeypatch.setenv("REDRAFT_IDENTITY", f"{bob.file}:{ada.file}")
    check(0, "intact")
    (path := site.backup_dir / "group-1.log").write_bytes(b"")
    files = manifest.files | {path.name: sha256_of(path)}
    for change in ({"files": files}, {"unix_ms": 1}, {"format": 2, "recipients": msgspec.UNSET}):
        write_json(site.backup_dir / MANIFEST, msgspec.structs.replace(manifest, **change).sealed())
        check(1, "has been altered")


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"]
)
def test_identity_files_work_as_people_save_them(ada, bob, encoding):
    text = f'{ada.file.read_text()}\nPublic key: {bob.public}\n\t"{bob.private}"  # Zoë'
    ada.file.write_text(text, encoding, newline="\r\n")
    assert list(map(str, Keys(identities=[ada.file]).identities)) == [ada.private, bob.private]


def test_a_bad_identity_file_is_explained_without_its_contents(ada):
    for text, words in (
        ("# empty", "no private key"),
        (ada.public, "Line 1"),
        ("AGE-SECRET-KEY-PQ-1" + ada.private[16:], "without -pq"),
        ("\n" + ada.private[:-1], "Line 2"),
        (" " * IDENTITY_FILE_BYTES_MAX + ada.private, "too large"),
    ):
        ada.file.write_text(text)
        with pytest.raises(ConfigError, match=words) as caught:
            Keys(identities=[ada.file])
        assert ada.private[20:40] not in str(caught.value)


def test_a_misplaced_private_key_is_not_echoed(ada, redraft, tmp_path):
    for options, words in (
        (("--recipient", ada.private), "is a private key"),
        (("--recipient", ada.private[16:]), "not a valid key"),
        (("--recipient", ada.file.read_text()), "give the public key"),
        (("--recipient", *ada.file.read_text().split()), "extra arguments"),
        (("--recipient", "age1pq1" + "q" * 1950), "without -pq"),
        (("--recipient", "# no key"), "not a valid key"),
        (("--identity", ada.private), "name of a file"),
    ):
        code, text = redraft("backup", tmp_path / "new", *options)
        assert (code > 0, words in text, ada.private[20:40] in text) == (True, True, False), text


def test_an_empty_recipient_does_not_turn_encryption_off(redraft, tmp_path, monkeypatch):
    assert "not a valid key" in redraft("backup", tmp_path, "--recipient", "")[1]
    monkeypatch.setenv("REDRAFT_RECIPIENT", "")
    assert "REDRAFT_RECIPIENT is empty" in redraft("backup", tmp_path)[1]


@pytest.mark.parametrize("form", ["\ufeff{}\r\n", "# Ada, at work\n{} # new", "Public key: {}", '"{}"'])
def test_recipients_work_as_people_save_them(ada, form):
    text = form.format(ada.public)
    assert list(map(str, Keys([text]).recipients)) == [ada.public]
    assert load_config({"archive_recipients": text}).archive_recipients == (ada.public,)


@pytest.mark.parametrize("text", ["", " ", ",", "# no key"])
def test_an_empty_recipient_of_the_archive_is_refused(tmp_path, text):
    flags, variables = {"archive_dir": "archive"}, {"REDRAFT_ARCHIVE_RECIPIENTS": text}
    (toml := tmp_path / "redraft.toml").write_text(f'archive_recipients = ["{text}"]')
    (conf := tmp_path / "redis.conf").write_text(f'archive-recipients "{text}"')
    for source in ({"environ": variables}, {"file": toml}, {"file": conf}):
        with pytest.raises(ConfigError, match="archive_recipients is empty"):
            load_config(flags, **source)
        assert not load_config(**source).archive_recipients
    toml.write_text("archive_recipients = []")
    assert "not encrypted" in load_config(flags, file=toml).notes[0]
