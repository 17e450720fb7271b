"""`redraft backup rotate` runs against a real node and a real S3 server, with encryption."""

from __future__ import annotations

import pytest
from pyrage import x25519

from redraft.cli.main import run
from redraft.storage.archive.locations import location_of
from redraft.tools.backup.manifest import read_manifest
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.wait import wait_until


def list_files(directory):
    return sorted(directory.objects())


@pytest.mark.slow
def test_schedule_keeps_an_encrypted_bucket_restorable(tmp_path, s3_url, seaweedfs, capsys):
    def redraft(*words, code=0):
        ended, text = run(list(map(str, words))), "".join(capsys.readouterr())
        assert ended == code, text
        return text

    def rotate(*words, code=0):
        options = (
            f"--keep=1 --archive={archive} --recipient={key.to_public()} --at={HOST}:{cluster.nodes[0].port}"
        )
        return redraft("backup", "rotate", backups, *options.split(), *words, code=code)

    def kept():
        return sorted(filter(list_files, backups.iterdir()))

    def write_until_archived():
        count = len(list_files(archive))
        wait_until(
            lambda: client.incr("n") and len(list_files(archive)) > count + 2,
            timeout_s=60,
            what="the archive grows",
        )

    backups, archive = location_of(s3_url) / "backups", location_of(s3_url) / "archive"
    (identity := tmp_path / "key.txt").write_text(str(key := x25519.Identity.generate()))
    (wrong := tmp_path / "wrong.txt").write_text(str(x25519.Identity.generate()))
    settings = {"REDRAFT_ARCHIVE_DIR": str(archive), "REDRAFT_ARCHIVE_RECIPIENTS": str(key.to_public())}
    with (
        Cluster(tmp_path, size=1, settings=settings | seaweedfs.environment) as cluster,
        cluster.client(0) as client,
    ):
        assert "add --identity" in rotate("--full-every=1d", code=2)
        assert "belongs to no --recipient" in rotate("--identity", wrong, code=1)
        write_until_archived()
        first_file = list_files(archive)[0]

        client.execute_command("ACL SETUSER default -redraft|backup-verified")
        text = rotate()
        assert all(each in text for each in ("intact: 1 key", "temporary key", "has not recorded")), text
        assert client.info()["backup_age_seconds"] == -1
        assert first_file not in list_files(archive)

        client.execute_command("ACL SETUSER default +@all")
        client.set("second", 2)
        assert "incremental" in rotate("--full-every=1d", "--identity", identity)
        assert client.info()["backup_age_seconds"] >= 0
        write_until_archived()
        full, incremental = kept()
        for each in (full, incremental):
            assert "any time up to" in redraft(
                "backup", "verify", each, "--archive", archive, "--identity", identity
            )

        (full / min(read_manifest(full).files)).write_bytes(b"damaged")
        assert "Taking a full backup" in rotate("--full-every=1d", "--identity", identity)
        (last,) = kept()
        assert "intact: 2 keys" in redraft("backup", "verify", last, "--identity", identity)
