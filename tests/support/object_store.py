"""A real S3 server for tests: SeaweedFS on loopback, without telemetry.

It needs `weed` on the PATH.  Version 4.09 from conda-forge starts faster than 4.18.
"""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest

from tests.support.cluster.ports import HOST, free_ports

BUCKET = "backups"
ACCESS_KEY, SECRET_KEY = "tester", "secret-of-the-tests"
START_S_MAX = 60
_PORTS = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]


def environment_for(endpoint: str) -> dict[str, str]:
    """Return variables with which no request goes anywhere but to `endpoint`."""
    return {
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_METADATA_ENDPOINT": endpoint,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
    }


def list_files(directory):
    """Return the files or objects at any depth below a directory, sorted."""
    is_local = isinstance(directory, Path)
    return sorted(filter(Path.is_file, directory.rglob("*")) if is_local else directory.objects())


class SeaweedFS:
    """Serves one bucket.  It keeps its ports and its data from `kill` to the next `start`."""

    def __init__(self, directory: Path) -> None:
        self._program = shutil.which("weed") or pytest.skip("needs SeaweedFS")
        self._directory = directory
        self._ports = dict(zip(_PORTS, free_ports(len(_PORTS)), strict=True))
        self.port = self._ports["s3.port"]
        self.environment = environment_for(f"http://{HOST}:{self.port}")
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "tester", "credentials": credentials, "actions": ["Admin"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_error) -> None:
        self.kill()

    def new_url(self) -> str:
        """Return the URL of an empty directory."""
        return f"s3://{BUCKET}/{secrets.token_hex(4)}"

    def start(self, *, is_full: bool = False) -> None:
        """Return when the bucket takes writes.  A full server finds no free disk space, and only reads."""
        flags = (
            f"-dir=. -ip={HOST} -ip.bind={HOST} -master.telemetry=false -master.peers=none "
            "-master.volumeSizeLimitMB=1024 -volume.max=100 -s3 -s3.config=s3.json "
            "-s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock"
        )
        reserve = f"-volume.minFreeSpace={100 if is_full else 0}"  # percent
        ports = [f"-{name}={port}" for name, port in self._ports.items()]
        with (self._directory / "weed.log").open("ab") as log:
            self.process = subprocess.Popen(
                [self._program, "-logtostderr", "server", *flags.split(), reserve, *ports],
                cwd=self._directory,
                # One volume is enough, and a new master may wait before it adds more.
                env={"HOME": str(self._directory), "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1"},
                stdout=log,
                stderr=log,
            )
        try:
            self._use_first_object(is_full)
        except BaseException:
            self.kill()
            raise

    def _use_first_object(self, only_reads: bool) -> None:
        """SeaweedFS creates a bucket when an administrator writes to it."""
        from obstore.store import S3Store

        store = S3Store(
            BUCKET,
            endpoint=self.environment["AWS_ENDPOINT_URL"],
            access_key_id=ACCESS_KEY,
            secret_access_key=SECRET_KEY,
            client_options={"allow_http": True},
            retry_config={
                "max_retries": 10_000,
                "retry_timeout": timedelta(seconds=START_S_MAX),
                "backoff": {"max_backoff": timedelta(seconds=0.1)},
            },
        )
        if only_reads:
            store.head("ready")
        else:
            store.put("ready", b"yes")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        for port in self._ports.values():
            for leftover in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                leftover.unlink()
