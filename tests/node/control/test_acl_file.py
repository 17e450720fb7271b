"""ACL files and password files, as editors save them."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import apply_rules, new_user
from redraft.node.control.acl_file import Users, configured_users, save_users, with_edits

TEXT = "# users\n\n  USER app\ton  >sécret %RW~* %R~a -debug (+get ~b)  # the shop\nuser other"


def users_of(text: str) -> Users:
    lines = (line.encode().split() for line in text.replace("ALL", "~* &* +@all").split(", ") if line)
    return {name: apply_rules(new_user(name), rules) for name, *rules in lines}


@pytest.mark.parametrize(
    ("cluster", "old", "new", "expected"),
    [
        ("default on nopass +get", "", "default on >b ALL", "default on >b +get"),
        ("default off >c", "default on >a ALL", "default on >b ALL", "default off >b"),
        ("default on >a ALL", "default on >a ALL", "default on nopass ALL", "default on >a ALL"),
        ("default, u >c +get", "default, u >a +get", "default, u >a +set", "default, u >c +set"),
        ("default, gone, own", "default, gone, deleted", "default, deleted, new", "default, own, new"),
    ],
)
def test_only_what_has_changed_in_the_settings_is_applied(
    cluster: str, old: str, new: str, expected: str
) -> None:
    assert with_edits(users_of(cluster), users_of(old), users_of(new)) == users_of(expected)


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\r"), ("utf-8-sig", "\r\n"), ("utf-16", "\n")])
def test_files_are_read_however_they_are_saved(tmp_path: Path, encoding: str, newline: str) -> None:
    """And what ACL SAVE writes gives the same users."""
    path, password = tmp_path / "users.acl", tmp_path / "password"
    path.write_text(TEXT, encoding, newline=newline)
    password.write_text("two words\n", encoding, newline=newline)
    users = configured_users(Config(aclfile=path, requirepass_file=password))
    assert users is not None
    assert users[b"app"] == apply_rules(
        new_user(b"app"), "on >sécret %RW~* %R~a -debug (+get ~b)".encode().split()
    )
    assert [User(users[b"default"]).accepts(each) for each in (b"two words", b"two")] == [True, False]
    save_users(users.values(), path)
    assert configured_users(Config(aclfile=path)) == users


@pytest.mark.parametrize(
    "line", ["user b hunter2", "hunter2", "user b (>hunter2", "user a", "user b >hunter2\xa0on"]
)
def test_mistakes_are_located_but_not_quoted(tmp_path: Path, line: str) -> None:
    """They may be passwords."""
    path = tmp_path / "users.acl"
    path.write_text(f"user a\n{line}\n", "utf-8")
    with pytest.raises(ConfigError, match=r"users\.acl:2: (?!.*hunter2)"):
        configured_users(Config(aclfile=path))


def test_empty_file_does_not_open_the_cluster(tmp_path: Path) -> None:
    """It is what a failed copy leaves."""
    (tmp_path / "users.acl").touch()
    with pytest.raises(ConfigError, match="has no users"):
        configured_users(Config(aclfile=tmp_path / "users.acl"))


def test_user_that_would_be_read_differently_is_not_saved(tmp_path: Path) -> None:
    """The pattern's parenthesis would end the selector."""
    with pytest.raises(ConfigError, match="can't hold"):
        save_users([apply_rules(new_user(b"a"), [b"(~x) +get)"])], tmp_path / "users.acl")
    assert not list(tmp_path.iterdir())
