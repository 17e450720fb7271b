"""Files, backups and dumps in a real S3 server."""

from __future__ import annotations

import os
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from redraft.base.errors import CorruptionError
from redraft.base.limits import MIB
from redraft.cli.main import run
from redraft.storage.archive import locations, upload
from redraft.storage.archive.frames import Frame, Kind, frames_of
from redraft.storage.archive.locations import delete_files, in_background, location_of, read_ahead
from redraft.storage.archive.upload import Upload
from redraft.tools.backup import copied_logs, download, unfinished
from redraft.tools.backup.chain import Chain
from redraft.tools.backup.manifest import MANIFEST, BackupError
from redraft.tools.client import encode_command
from tests.support.backup.bare_store import use_bare_stores
from tests.support.backup.downloads import KEYS, filled, interrupt  # noqa: F401 - `filled` is a fixture
from tests.support.backup.http_mock import http_mock
from tests.support.cluster.harness import HOST, Cluster
from tests.support.object_store import list_files


@pytest.mark.parametrize("name", ["plain", "a b+c%20d%", "ü日本?x=1#y&<z>", "[*]{~}'\":@"])
def test_objects_keep_their_names(s3_url, name):
    root, path = location_of(s3_url), location_of(f"{s3_url}/{name}/{name}")
    assert (path.exists(), root.is_dir(), root.iterdir()) == (False, False, [])
    with pytest.raises(FileNotFoundError):
        path.read_bytes()
    for _ in range(2):
        path.write_bytes(b"one", exclusive=True)
    with pytest.raises(FileExistsError):
        path.write_bytes(b"two", exclusive=True)
    assert (root.iterdir(), list_files(root), path.name) == ([path.parent], [path], name)
    assert (root.is_dir(), root.is_file(), path.is_dir(), path.is_file()) == (True, False, False, True)
    assert path.read_bytes() == b"one"
    delete_files(list_files(root))
    assert not list_files(root)


def test_frames_are_read_across_blocks(s3_url):
    root, bodies = location_of(s3_url), [random.randbytes(size) for size in (0, 5_000_000, 7, 2_000_000)]
    (root / "empty").write_bytes(b"")
    (root / "full").write_bytes(b"".join(Frame(Kind.KEYS, body).encode() for body in bodies))
    assert [frame.read() for path in read_ahead(list_files(root)) for frame in frames_of(path)] == bodies


@pytest.fixture
def front(s3_url, seaweedfs, monkeypatch):
    """Gives a server through which all requests pass."""
    with http_mock(seaweedfs.port) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
        yield server


@pytest.fixture
def source(filled, s3_url):  # noqa: F811 - it is the imported fixture
    filled.backup_dir = location_of(s3_url) / "monday ü"
    return filled


def send(path, data):
    with closing(Upload(path)) as file:
        file.write(data)
        file.finish()


def test_a_reader_never_mixes_versions(s3_url):
    (path := location_of(s3_url)).write_bytes(b"one")
    with path.open("rb") as file:
        path.write_bytes(b"two")
        with pytest.raises(OSError, match="was replaced"):
            file.read()


@pytest.mark.slow
def test_more_than_a_page_is_listed_and_deleted(s3_url):
    root = location_of(s3_url)
    paths = [root / f"{number:04}" for number in range(1005)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda path: path.write_bytes(b""), paths))
    assert list_files(root) == root.iterdir() == paths
    assert list(root.objects("0001")) == paths[2:]
    delete_files(list_files(root))
    assert not list_files(root)


def test_a_missing_bucket_and_a_wrong_key_are_named(s3_url, monkeypatch):
    with pytest.raises(OSError, match="The bucket does not exist"):
        location_of("s3://missing/monday").exists()
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(OSError, match="SignatureDoesNotMatch"):
        location_of(s3_url).exists()


@pytest.mark.slow
@pytest.mark.parametrize("parts", [[0], [8 * MIB], [5, 8 * MIB, 8 * MIB]])
def test_only_the_last_part_is_small(s3_url, front, parts):
    send(location_of(s3_url), data := os.urandom(sum(parts)))
    assert sorted(len(each.body) for each in front.requests if each.command == "PUT") == parts
    assert location_of(s3_url).read_bytes() == data


@pytest.mark.parametrize("cause", ["closed", "QuotaExceeded"])
def test_a_failed_upload_is_aborted(s3_url, front, cause):
    path, data = location_of(s3_url), bytes(9 * MIB)
    if cause == "closed":
        with closing(Upload(path)) as file:
            file.write(data)
    else:
        refusal = (403, f"<Code>{cause}</Code><Message>Full</Message>")
        front.answer = lambda request: refusal if "partNumber=2" in request.path else None
        with pytest.raises(OSError, match=cause):
            send(path, data)
    assert any(each.command == "DELETE" and "uploadId" in each.path for each in front.requests)
    assert not path.exists()


@pytest.mark.parametrize("code", ["RequestTimeout", "ConditionalRequestConflict", "cut"])
def test_every_kind_of_request_outlasts_a_transient_error(s3_url, front, code):
    def fail_every_other(request):
        if len(front.requests) % 2 == 0:
            return None
        request.is_cut = code == "cut"
        status = {"RequestTimeout": 400, "ConditionalRequestConflict": 409, "cut": 200}[code]
        return None if request.is_cut and request.command == "PUT" else (status, f"<Code>{code}</Code>")

    front.answer, root = fail_every_other, location_of(s3_url)
    send(root / "a", b"one")
    (root / "b").write_bytes(b"two", exclusive=True)
    assert [each.read_bytes() for each in root.iterdir()] == [b"one", b"two"]
    delete_files(list_files(root))
    assert not list_files(root)


@pytest.mark.parametrize("size", [3, 9 * MIB])
def test_uploads_have_checksums_only_if_the_bucket_asks(s3_url, front, tmp_path, size):
    def object_lock(request):
        lacks_checksum = request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers
        return (400, "<Code>InvalidRequest</Code>") if lacks_checksum else None

    (path := location_of(s3_url)).write_bytes(b"")
    assert object_lock(front.requests[-1])
    front.answer = object_lock
    (file := tmp_path / "file").write_bytes(data := os.urandom(size))
    upload.upload_file(file, path)
    assert path.read_bytes() == data


def test_a_backup_outlasts_a_part_that_timed_out(source, front, monkeypatch):
    monkeypatch.setattr(upload, "PART_BYTES", 1000)

    def time_out(request):
        if "partNumber" not in request.path:
            return None
        monkeypatch.setattr(upload, "PART_BYTES", 8 * MIB)  # The store would reject smaller parts.
        return 400, "<Code>RequestTimeout</Code>"

    front.answer = time_out
    source.back_up()
    assert any("partNumber" in each.path for each in front.requests)
    assert source.restored() == KEYS


def test_parts_grow_if_the_size_is_known(s3_url, front, monkeypatch):
    monkeypatch.setattr(upload, "PARTS_MAX", 2)
    with closing(Upload(location_of(s3_url), 17 * MIB)) as file:
        file.write(bytes(17 * MIB))
        file.finish()
    assert sum(each.command == "PUT" for each in front.requests) == 2


def test_a_backup_tells_an_upload_the_size_of_its_group(source, monkeypatch):
    """With parts of the least size, an object can't exceed 78 GiB."""
    sizes, begin = {}, Upload.__init__

    def note(self, path, size):
        sizes[path.name.partition(".")[0]] = size
        begin(self, path, size)

    monkeypatch.setattr(Upload, "__init__", note)
    source.back_up()
    assert sizes.pop("group-0") == 0
    assert min(sizes.values()) > 0
    assert sum(sizes.values()) > sum(len(key) + len(value) for key, value in KEYS.items())


def test_a_small_unfinished_upload_leaves_nothing(s3_url):
    with closing(Upload(location_of(s3_url))) as file:
        file.write(b"half")
    assert not location_of(s3_url).exists()


@pytest.mark.slow
def test_an_upload_outlasts_a_killed_store(s3_url, seaweedfs):
    path, data = location_of(s3_url), os.urandom(17 * MIB)
    with closing(Upload(path)) as file:
        file.write(data)
        seaweedfs.kill()
        restart = in_background(seaweedfs.start)
        try:
            file.finish()
        finally:
            restart.result()
    assert path.read_bytes() == data


@pytest.mark.slow
def test_the_store_starts_while_another_test_process_has_its_port_number(s3_url, seaweedfs):
    seaweedfs.kill()
    with socket.create_server(("127.0.0.1", seaweedfs.port)):
        seaweedfs.start()
        assert not location_of(s3_url).exists()


@pytest.mark.slow
@pytest.mark.parametrize("unsent_bytes_max", [1, MIB])
def test_a_backup_resumes_with_its_logs(source, monkeypatch, unsent_bytes_max):
    monkeypatch.setattr(copied_logs, "UNSENT_BYTES_MAX", unsent_bytes_max)
    changed = {}

    def write_and_stop(_node, words):
        if words[0] == "BACKUP-LOG":
            changed[key := f"key:{len(changed)}"] = "new"
            source.client().call("SET", key, "new")
        if words[0] == "BACKUP-INSTANT":
            raise KeyboardInterrupt

    calls = interrupt(source)
    record, source.before_call = source.before_call, write_and_stop
    with pytest.raises(KeyboardInterrupt):
        source.back_up()
    with pytest.raises(BackupError, match="not complete"):
        source.restored()
    delete_files([each for each in list_files(source.backup_dir) if each.name.startswith("group-3.snap")])
    source.before_call = record
    manifest = source.back_up()
    assert {words[2] for words in calls if words[0] == "BACKUP-SNAPSHOT"} == {3}
    assert source.restored() == KEYS | changed
    assert {each.name for each in list_files(source.backup_dir)} == {MANIFEST, *manifest.files}


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["BACKUP-SNAPSHOT", "BACKUP-INSTANT", MANIFEST])
def test_the_slower_of_two_runs_leaves_the_backup_intact(source, monkeypatch, moment):
    moments, winners, write_json = {moment}, [], download.write_json

    def overtake(now):
        if now in moments:
            moments.clear()
            source.client().call("SET", "by", "winner")
            winners.append(source.back_up())
            source.client().call("SET", "by", "loser")

    def write_later(path, *arguments, **options):
        overtake(path.name)
        write_json(path, *arguments, **options)

    source.before_call = lambda _node, words: overtake(words[0])
    for module in (download, unfinished):
        monkeypatch.setattr(module, "write_json", write_later)
    with pytest.raises(BackupError, match="Another run"):
        source.back_up()
    assert source.restored() == KEYS | {"by": "winner"}
    assert {each.name for each in list_files(source.backup_dir)} == {MANIFEST, *winners[0].files}


def test_a_backup_needs_no_permission_to_delete(source, front, caplog):
    front.answer = lambda request: (403, "") if request.path.endswith("?delete") else None
    source.back_up()
    assert "temporary files remain" in caplog.text
    assert source.restored() == KEYS


@pytest.mark.slow
def test_a_chain_spans_stores_and_can_be_moved(source, tmp_path):
    first, since = source.backup_dir, None
    for source.backup_dir in (first, first.parent / "second", tmp_path / "third", first.parent / "fourth"):
        source.client().call("INCR", "days")
        source.back_up(since=since)
        since = source.backup_dir
    assert source.restored() == KEYS | {"days": "4"}
    (copy := tmp_path / "copy").mkdir()
    for each in list_files(first):
        for place in (copy, first.parent / "attic/renamed"):
            (place / each.name).write_bytes(each.read_bytes())
    delete_files(list_files(first))
    with pytest.raises(BackupError, match="monday ü does not exist"):
        Chain(since)
    with pytest.raises(BackupError, match="The bucket does not exist"):
        Chain(since, [location_of("s3://missing")])
    assert len(Chain(since, [first.parent / "attic"]).links) == 4
    source.backup_dir = copy
    assert source.restored() == KEYS | {"days": "1"}
    list_files(since)[0].write_bytes(b"damaged")
    with pytest.raises(CorruptionError, match="checksum is wrong"):
        Chain(since, [copy])


def test_a_small_backup_is_read_with_one_request_for_each_file(source, front):
    files = source.back_up().files
    front.requests.clear()
    assert source.restored() == KEYS
    assert len(front.requests) == len(files) + 2


def test_opening_a_snapshot_fetches_only_its_last_frame(source, front, monkeypatch):
    source.back_up()
    chain = Chain(source.backup_dir)
    monkeypatch.setattr(locations, "CACHE_BYTES_MAX", 0)
    front.requests.clear()
    chain.extent(1)
    assert sum("snapshot" in each.path for each in front.requests) == 2


@pytest.mark.slow
def test_every_command_takes_a_url(s3_url, tmp_path, capsys, monkeypatch):
    use_bare_stores(monkeypatch)

    def redraft(line):
        run([*line.replace("@", s3_url).split(), "--at", f"{HOST}:{nodes.nodes[0].port}"])
        return "".join(capsys.readouterr())

    folder = location_of(s3_url) / "appendonlydir"
    (folder / "a.manifest").write_bytes(b"file a.1.base.rdb seq 1 type b\r\nfile a.1.incr.aof seq 1 type i")
    (folder / "a.1.incr.aof").write_bytes(encode_command([b"INCR", b"n"]))
    with Cluster(tmp_path, size=1) as nodes, nodes.client(0) as client:
        assert "Backed up" in redraft("backup @/full/")
        assert "already contains" in redraft("backup @/full")
        assert "not empty" in redraft("backup @")
        client.set("n", 10)
        assert "incremental" in redraft("backup @/later --since @/full")
        for name in ("dump.rdb", "appendonlydir/a.1.base.rdb"):
            assert "Exported 1 key" in redraft(f"export @/{name}")
        assert "--force" in redraft("export @/dump.rdb")
        assert "No such object" in redraft("import @/missing.rdb --flush")
        for line, value in {
            "restore @/later": 11,
            "import @/dump.rdb": 11,
            "import @/appendonlydir": 12,
        }.items():
            client.set("n", 0)
            said = redraft(f"{line} --flush")
            assert client.incr("n") == value, said
