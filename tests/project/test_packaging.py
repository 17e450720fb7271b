"""Packaging files name what exists: paths, commands, settings.  No container engine is needed."""

from __future__ import annotations

import re
import shlex
import tomllib
from pathlib import Path

import click
import pytest
import yaml

import redraft
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.settings import SETTINGS
from redraft.cli.main import SUBCOMMANDS, commands

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = (ROOT / "Dockerfile").read_text(encoding="utf-8").replace("\\\n", " ")
VARIABLES = {each.variable for each in SETTINGS}


def instructions(word: str) -> list[str]:
    """The arguments of every instruction of that name in the Dockerfile."""
    return re.findall(rf"^{word} (.*)$", DOCKERFILE, re.MULTILINE)


def exec_form(text: str) -> list[str]:
    """`["a", "b"]` as a list."""
    return re.findall(r'"([^"]*)"', text)


def test_dockerfile_copies_what_exists() -> None:
    """Every source of a COPY is in the repository, and not held back by .dockerignore."""
    kept = (ROOT / ".dockerignore").read_text(encoding="utf-8").split()
    sources = [
        source for line in instructions("COPY") if "--from" not in line for source in line.split()[:-1]
    ]
    assert "redraft" in sources
    for source in sources:
        assert (ROOT / source).exists(), source
        assert f"!{source}" in kept, source


def test_dockerfile_builds_with_what_setup_reads() -> None:
    """The files the build backend reads are copied before the install."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    copied = DOCKERFILE[: DOCKERFILE.index("python wheel ")]
    for name in ("pyproject.toml", "setup.py", "native", *project["license-files"]):
        assert name in copied


def test_dockerfile_runs_commands_that_exist() -> None:
    """Entry point, default command and health check are subcommands of redraft, not run as root."""
    assert exec_form(instructions("ENTRYPOINT")[0]) == ["redraft"]
    assert exec_form(instructions("CMD")[0])[0] in SUBCOMMANDS
    health = instructions("HEALTHCHECK")[0].partition(" CMD ")[2].split()
    assert health[0] == "redraft"
    assert health[1] in SUBCOMMANDS
    assert instructions("USER") == ["10001:10001"]
    assert instructions("VOLUME") == ["/data"]


def test_dockerfile_stages_use_the_same_python() -> None:
    """A virtual environment moves between stages only if their interpreters are the same."""
    images = {line.split()[0] for line in instructions("FROM")}
    assert len(images) == 1


def test_dockerfile_and_compose_set_settings_that_exist() -> None:
    """Every REDRAFT_ variable they name is one a node reads."""
    compose = (ROOT / "compose.yaml").read_text(encoding="utf-8")
    named = set(re.findall(r"\bREDRAFT_[A-Z_]+", DOCKERFILE + compose))
    assert named
    assert named <= VARIABLES


def test_compose_describes_a_cluster_that_would_start() -> None:
    """Each node is in the list of all of them, and publishes what it announces, to this machine only."""
    services = yaml.safe_load((ROOT / "compose.yaml").read_text(encoding="utf-8"))["services"]
    assert len(services) == 3
    for name, service in services.items():
        secret = {"REDRAFT_CLUSTER_SECRET": "x" * 64}
        config = load_config(environ={"REDRAFT_CONTAINER": "yes"} | service["environment"] | secret)
        assert config.own_address.host == name
        assert [each.host for each in config.cluster] == list(services)
        inside = (config.port, config.primary_port, config.replica_port)
        assert config.announced.host == "127.0.0.1"
        assert service["ports"] == [
            f"127.0.0.1:{outer}:{inner}" for outer, inner in zip(config.announced[1:], inside, strict=True)
        ]


def test_compose_has_no_empty_default() -> None:
    """podman-compose 1.0 does not substitute `${X:-}`, so that text would become the password."""
    assert not re.search(r"\$\{\w+:?[-?]\}", (ROOT / "compose.yaml").read_text(encoding="utf-8"))


def test_unit_outlives_a_child_that_runs_out_of_memory() -> None:
    """By default, systemd stops all processes of the unit."""
    assert "OOMPolicy=continue" in (ROOT / "deploy/redraft.service").read_text(encoding="utf-8").splitlines()


def test_pyproject_and_package_agree() -> None:
    """One version, one command, one licence."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["version"] == redraft.__version__
    assert project["scripts"] == {"redraft": "redraft.cli.main:main"}
    assert project["license"] == "Apache-2.0"
    assert "Apache License" in (ROOT / "LICENSE").read_text(encoding="utf-8")


def test_supported_pythons_are_those_that_ci_tests() -> None:
    """pip refuses any other in one sentence, and the manual names the same range."""
    script = (ROOT / ".ci/run").read_text(encoding="utf-8")
    oldest, newest = map(int, re.findall(r"need_conda \w+ python=3\.(\d+)", script))
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    assert project["requires-python"] == f">=3.{oldest},<3.{newest + 1}"
    for page in ("README.md", "docs/start/install.md", "pyproject.toml"):
        assert f"Python 3.{oldest} to 3.{newest}" in (ROOT / page).read_text(encoding="utf-8"), page


def test_description_needs_no_other_file() -> None:
    """A package index shows the description alone, so a link or an image would be broken there."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    description = project["readme"]["text"]
    assert not re.search(r"\][(\[:]|\b(src|href)=", description)
    assert "$ redraft local" in description


def test_ci_runs_the_commands_of_the_readme() -> None:
    """What CI installs and tests with is what a newcomer is told to type.  The slow tests follow."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    script = (ROOT / ".ci" / "run").read_text(encoding="utf-8")
    [command] = re.findall(r"^\$ (.*pytest)$", readme, re.MULTILINE)
    assert f"\n  {command}\n" in script
    assert "\n  pytest --slow -m slow\n" in script
    assert "PYTEST_ADDOPTS=--no-skips" in script


def redraft_lines() -> list[str]:
    """Every `$ … redraft …` command of the README and of the documentation."""
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    found = re.findall(
        r"^\$ (?:.* && |sudo -u redraft )?(?:\.venv/bin/)?(redraft .*?)(?:\s+[#>].*)?$", text, re.MULTILINE
    )
    assert found
    return found


@pytest.mark.parametrize("line", redraft_lines())
def test_readme_commands_parse(line: str) -> None:
    """What the README tells to type is accepted, flags and all."""
    words = shlex.split(line)
    command = commands.get_command(None, words[1])
    with click.Context(command) as context:
        command.parse_args(context, words[2:])


def test_readme_begins_with_a_running_cluster() -> None:
    """The first thing to type installs redraft and starts a cluster."""
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    typed = re.findall(r"^\$ (.*)$", readme, re.MULTILINE)
    assert typed[0] == "python3 -m venv .venv && .venv/bin/pip install . && .venv/bin/redraft local"
