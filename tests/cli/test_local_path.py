"""No argument, option or setting takes a URL for a local path."""

from __future__ import annotations

import dataclasses

import click
import pytest

from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.settings import Settings
from redraft.base.errors import ConfigError
from redraft.cli.data.path_or_url import PathOrUrl
from redraft.cli.main import commands, run


def path_parameters(command):
    yield from (each for each in command.params if isinstance(each.type, click.Path | click.File))
    for name in command.list_commands(None) if isinstance(command, click.Group) else ():
        yield from path_parameters(command.get_command(None, name))


def test_every_parameter_refuses_a_url():
    parameters = list(path_parameters(commands))
    assert len(parameters) > 20
    for each in parameters:
        with pytest.raises(click.BadParameter, match="A URL"):
            each.type.convert(f"{'ftp' if isinstance(each.type, PathOrUrl) else 'gs'}://b/monday", each, None)
        for path in ("./s3://bucket", "2026-03-01T14:30"):
            assert each.type.convert(path, each, None).parts


@pytest.mark.parametrize(
    "name",
    [
        each.name
        for each in dataclasses.fields(Settings)
        if "Path" in each.type and each.name not in {"archive_dir", "restore_from"}
    ],
)
def test_every_setting_refuses_a_url(name):
    """The exceptions may name a bucket."""
    with pytest.raises(ConfigError, match="A URL"):
        load_config({name: "s3://bucket/monday"})


@pytest.mark.parametrize("name", ["dir", "logfile"])
def test_redis_conf_refuses_a_url(tmp_path, name):
    (file := tmp_path / "redis.conf").write_text(f"{name} s3://bucket/monday\n")
    with pytest.raises(ConfigError, match="A URL"):
        load_config({}, file=file)


def test_the_error_does_not_repeat_a_password(capsys):
    assert run(["backup", "verify", "sftp://ada:secret@host/monday"]) == 2
    said = capsys.readouterr().err
    assert ("sftp://" in said, "secret" in said) == (True, False)
