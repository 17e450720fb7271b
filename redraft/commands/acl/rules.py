"""Applies the rules of ACL SETUSER to a user's record, and formats a record as rules.

    user      on off nopass resetpass >password <password #hash !hash reset clearselectors (selector)
    selector  ~keys %R~keys %W~keys allkeys resetkeys  &channels allchannels resetchannels
              +command -command +command|sub +command|first-argument +@category allcommands nocommands
              db=number,number alldbs resetdbs

The error messages match Redis 7.2, and for databases Valkey 9.1.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from redraft.base.limits import ACL_RULES_MAX
from redraft.base.local_login import LOCAL_USER
from redraft.base.resp import CommandError
from redraft.commands.acl.categories import CATEGORIES, is_absent, known_since
from redraft.commands.arguments import INT32_MAX
from redraft.commands.table.all_commands import ROWS
from redraft.topology.users import READ, WRITE, SelectorRecord, UserRecord

_SYNTAX: Final = "Syntax error"
_UNKNOWN: Final = "Unknown command or category name in ACL"
_AFTER_ALL: Final = (
    "Adding a pattern after the * pattern (or the 'all{0}' flag) is not valid and does not have any effect. "
    "Try 'reset{0}' to start with an empty list of {1}"
)
_BLANK: Final = re.compile(rb"[\s\0]")
_HASH: Final = re.compile(rb"[0-9a-f]{64}")
_NUMBER: Final = re.compile(rb"[+-]?\d{1,32}")
_ACCESS: Final = {b"": READ | WRITE, b"%r": READ, b"%w": WRITE, b"%rw": READ | WRITE, b"%wr": READ | WRITE}
_ACCESS_SIGN: Final = {READ | WRITE: b"~", READ: b"%R~", WRITE: b"%W~"}

_USER_WORDS: Final[dict[bytes, dict[str, Any]]] = {
    b"": {},
    b"on": {"enabled": True},
    b"off": {"enabled": False},
    b"nopass": {"nopass": True, "password_hashes": ()},
    b"resetpass": {"nopass": False, "password_hashes": ()},
    b"sanitize-payload": {"sanitize_payload": True},
    b"skip-sanitize-payload": {"sanitize_payload": False},
}
_SELECTOR_WORDS: Final[dict[bytes, dict[str, Any]]] = {
    b"allkeys": {"all_keys": True, "keys": ()},
    b"resetkeys": {"all_keys": False, "keys": ()},
    b"allchannels": {"all_channels": True, "channels": ()},
    b"resetchannels": {"all_channels": False, "channels": ()},
    b"alldbs": {"databases": None},
    b"resetdbs": {"databases": ()},
    b"allcommands": {"all_commands": True, "commands": ()},
    b"nocommands": {"all_commands": False, "commands": ()},
}
_ALIASES: Final = {
    b"~*": b"allkeys",
    b"&*": b"allchannels",
    b"+@all": b"allcommands",
    b"-@all": b"nocommands",
}


class RuleError(CommandError):
    """An invalid ACL rule.

    The rule may contain a password, so only the reply to the client quotes it.  The exception's message gives
    the rule's number instead.
    """

    def __init__(self, text: bytes, number: int, reason: str) -> None:
        super().__init__(text)
        self.args = (f"rule {number}: {reason}",)


def hash_password(password: bytes) -> bytes:
    return hashlib.sha256(password).hexdigest().encode()


def new_user(name: bytes) -> UserRecord:
    """Return a disabled user with no permissions.  Raises CommandError for an invalid or reserved name."""
    if _BLANK.search(name):
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    if name == LOCAL_USER:
        raise CommandError(f"ERR The username {LOCAL_USER.decode()} is reserved")
    return UserRecord(name)


def with_password(user: UserRecord, password: bytes) -> UserRecord:
    """Return the user with this as the only password, as `requirepass` does; empty means `nopass`."""
    return apply_rules(user, [b"resetpass", b">" + password if password else b"nopass"])


def apply_rules(user: UserRecord, words: Sequence[bytes]) -> UserRecord:
    """Return a copy of the user with the rules applied.  Raises CommandError for an invalid rule."""
    if sum(1 + word.count(b" ") for word in words) > ACL_RULES_MAX:
        raise CommandError(f"ERR At most {ACL_RULES_MAX} rules can be given at once")
    for number, rule in list(_join_selectors(words)):
        try:
            user = _change_user(user, rule)
        except ValueError as wrong:
            text = b"ERR Error in ACL SETUSER modifier '%b': %b" % (rule, str(wrong).encode())
            raise RuleError(text, number, str(wrong)) from None
    return user


def newer_rules(users: Iterable[UserRecord], semantics: int) -> set[bytes]:
    """Return the users' rules that the release with this semantics version could not enforce or restore."""
    commands = {rule for user in users for selector in user.selectors for rule in selector.commands}
    return {rule for rule in commands if known_since(rule[1:]) > semantics}


def _join_selectors(words: Sequence[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield each rule with the position of its first word, joining the words of a parenthesized selector."""
    rest = enumerate(words, start=1)
    for number, word in rest:
        parts = [word]
        while word.startswith(b"(") and not parts[-1].endswith(b")"):
            following = next(rest, None)
            if following is None:
                reason = "Unmatched parenthesis in acl selector"
                raise RuleError(b"ERR %b starting at '%b'." % (reason.encode(), word), number, reason)
            parts.append(following[1])
        yield number, b" ".join(parts)


def _change_user(user: UserRecord, rule: bytes) -> UserRecord:
    word, sign = rule.lower(), rule[:1]
    if word in _USER_WORDS:
        return replace(user, **_USER_WORDS[word])
    if word == b"reset":
        return UserRecord(user.name)
    if word == b"clearselectors":
        return replace(user, selectors=user.selectors[:1])
    if sign in b"><#!":
        return _change_passwords(user, sign, rule[1:])
    if sign == b"(":
        selector = SelectorRecord()
        for each in rule[1:-1].split():
            selector = _change_selector(selector, each)
        return replace(user, selectors=(*user.selectors, selector))
    return replace(user, selectors=(_change_selector(user.selectors[0], rule), *user.selectors[1:]))


def _change_passwords(user: UserRecord, sign: bytes, text: bytes) -> UserRecord:
    hashed = hash_password(text) if sign in b"><" else text
    if not _HASH.fullmatch(hashed):
        raise ValueError(
            "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
            "characters"
        )
    if sign in b">#":
        return replace(user, nopass=False, password_hashes=_with(user.password_hashes, hashed))
    if hashed not in user.password_hashes:
        raise ValueError("The password you are trying to remove from the user does not exist")
    return replace(user, password_hashes=tuple(each for each in user.password_hashes if each != hashed))


def _with(items: tuple[bytes, ...], item: bytes) -> tuple[bytes, ...]:
    return items if item in items else (*items, item)


def _change_selector(selector: SelectorRecord, rule: bytes) -> SelectorRecord:
    word, sign = rule.lower(), rule[:1]
    if (fields := _SELECTOR_WORDS.get(_ALIASES.get(word, word))) is not None:
        return replace(selector, **fields)
    if word.startswith(b"db="):
        return replace(selector, databases=tuple(sorted(set(map(_database, word[3:].split(b","))))))
    if sign in b"+-":
        return _add_command_rule(selector, word)
    if sign in b"~%":
        return _add_key_pattern(selector, rule)
    if sign == b"&" and selector.all_channels:
        raise ValueError(_AFTER_ALL.format("channels", "channels"))
    if sign != b"&" or _BLANK.search(rule):
        raise ValueError(_SYNTAX)
    return replace(selector, channels=_with(selector.channels, rule[1:]))


def _database(word: bytes) -> int:
    if not _NUMBER.fullmatch(word):
        raise ValueError(_SYNTAX)
    if not 0 <= int(word) <= INT32_MAX:
        raise ValueError("The provided database ID is out of range")
    return int(word)


def _add_key_pattern(selector: SelectorRecord, rule: bytes) -> SelectorRecord:
    if selector.all_keys:
        raise ValueError(_AFTER_ALL.format("keys", "patterns"))
    prefix, _, pattern = rule.partition(b"~")
    access = _ACCESS.get(prefix.lower())
    if access is None or _BLANK.search(pattern):
        raise ValueError(_SYNTAX)
    keys = dict(selector.keys)
    keys[pattern] = keys.get(pattern, 0) | access
    return replace(selector, keys=tuple(keys.items()))


def _add_command_rule(selector: SelectorRecord, rule: bytes) -> SelectorRecord:
    """Add a command rule, dropping the rules that it overrides for that name and its subcommands."""
    name = rule[1:]
    if not (is_absent(name) or (name[1:] in CATEGORIES if name.startswith(b"@") else name in ROWS)):
        _check_first_argument(rule)
    kept = (each for each in selector.commands if each[1:] != name and not each.startswith(name + b"|", 1))
    return replace(selector, commands=(*kept, rule))


def _check_first_argument(rule: bytes) -> None:
    """Raise ValueError unless the rule allows a command with a given first argument, as `+select|0` does."""
    name, _, argument = rule[1:].rpartition(b"|")
    if rule.startswith(b"-") or not (name in ROWS or is_absent(name)):
        raise ValueError(_UNKNOWN)
    if b"|" in name:
        raise ValueError("Allowing first-arg of a subcommand is not supported")
    if not argument or _BLANK.search(argument):
        raise ValueError(_SYNTAX)
    if name in ROWS and ROWS[name].subcommands:
        raise ValueError(_UNKNOWN)


# ---- records as rules ----


def flags_of(user: UserRecord) -> list[bytes]:
    """Return a user's flags, such as `on` and `nopass`, as ACL rules."""
    return [
        b"on" if user.enabled else b"off",
        *([b"nopass"] if user.nopass else []),
        b"sanitize-payload" if user.sanitize_payload else b"skip-sanitize-payload",
    ]


def rules_by_subject(selector: SelectorRecord) -> dict[str, bytes]:
    """Return a selector's rules as ACL GETUSER shows them.  Unlimited databases are omitted, as in Redis."""
    keys = [_ACCESS_SIGN[access] + pattern for pattern, access in selector.keys]
    if len(keys) > 1:  # `~*` would be parsed as `allkeys`, after which no other pattern is allowed.
        keys = [b"%RW~*" if rule == b"~*" else rule for rule in keys]
    rules = {
        "commands": b" ".join((b"+@all" if selector.all_commands else b"-@all", *selector.commands)),
        "keys": b"~*" if selector.all_keys else b" ".join(keys),
        "channels": b"&*" if selector.all_channels else b" ".join(b"&" + each for each in selector.channels),
    }
    if selector.databases is not None:
        rules["databases"] = _database_rule(selector) if selector.databases else b""
    return rules


def _database_rule(selector: SelectorRecord) -> bytes:
    if selector.databases:
        return b"db=" + b",".join(b"%d" % each for each in selector.databases)
    return b"" if selector.databases is None else b"resetdbs"


def describe(user: UserRecord) -> bytes:
    """Return a user's line in ACL LIST and in an ACL file."""
    return b" ".join((b"user", user.name, *rules_of(user)))


def rules_of(user: UserRecord) -> list[bytes]:
    """Return the rules that recreate a user.  Each additional selector is one parenthesized rule."""
    root, *others = map(_describe_selector, user.selectors)
    hashes = [b"#" + each for each in user.password_hashes]
    return [*flags_of(user), *hashes, *root.split(b" "), *(b"(%b)" % each for each in others)]


def _describe_selector(selector: SelectorRecord) -> bytes:
    rules = rules_by_subject(selector)
    reset = b"" if selector.all_channels else b"resetchannels"
    databases = _database_rule(selector)
    return b" ".join(filter(None, (rules["keys"], reset, rules["channels"], databases, rules["commands"])))
