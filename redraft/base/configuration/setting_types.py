"""The types of settings: how a value is read from text, checked, and shown.

`redraft.base.configuration.settings` declares the settings, `redraft.base.configuration.config_loader` reads
their values.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple, cast

from redraft.base.address import Address, AnnouncedAddress, parse_address, parse_addresses, parse_announced
from redraft.base.configuration.entry_settings import parse_event_classes
from redraft.base.errors import ConfigError
from redraft.base.locality import parse_locality
from redraft.base.units import LATEST, parse_unix_ms

NUMBER_MAX = 2**64 - 1
"""The upper bound of a numeric setting that declares none.  Redis bounds its sizes by the same number."""
AUTO = -1
"""The stored value of a numeric setting that is set to `auto`."""
SIZE_UNITS = {
    "": 1,
    "b": 1,
    "k": 1000,
    "kb": 1024,
    "m": 1000**2,
    "mb": 1024**2,
    "g": 1000**3,
    "gb": 1024**3,
}


class SettingType(NamedTuple):
    """How values of one type are read and shown; `noun` is for error messages, `placeholder` for --help."""

    noun: str
    placeholder: str
    parse: Callable[[str], Any]
    show: Callable[[Any], str] = str


class Setting(NamedTuple):
    """The declaration of a setting, whose field in `Settings` is called `name`.

    A `live` setting can be changed with CONFIG SET.  A `secret` one has no flag and is never shown.  For a
    `cluster_wide` one, CONFIG SET stores the value in the topology, where it overrides each node's own.
    """

    name: str
    kind: SettingType
    section: str
    doc: str
    default: Any
    choices: tuple[str, ...] = ()
    low: int | None = None
    zero_is_off: bool = False
    """Whether 0 is allowed although it is below `low`."""
    high: int | None = None
    live: bool = False
    secret: bool = False
    cluster_wide: bool = False

    @property
    def flag(self) -> str:
        """The setting's command-line flag."""
        return "--" + self.name.replace("_", "-")

    @property
    def variable(self) -> str:
        """The name of the setting's environment variable."""
        return "REDRAFT_" + self.name.upper()

    def read(self, value: object) -> Any:
        """Convert a value from TOML, the environment or a flag to the field's type; raises ConfigError."""
        text = as_text(value)
        try:
            parsed = self.kind.parse(text)
        except ConfigError as error:
            raise ConfigError(f"{self.flag}: {error}") from None
        except ValueError:
            raise ConfigError(f'{self.flag} must be {self.kind.noun}, not "{text}".') from None
        self.check(parsed)
        return parsed

    def check(self, value: object) -> None:
        """Raise ConfigError for a value outside of the setting's choices or limits."""
        for word in value if isinstance(value, tuple) else (value,):
            if self.choices and word not in self.choices:
                known = ", ".join(self.choices)
                raise ConfigError(f'{self.flag} can\'t be "{word}": choose one of {known}.')
        low = -NUMBER_MAX if self.low is None else self.low
        if isinstance(value, int) and value < low and not (self.zero_is_off and value == 0):
            off = "0 or " if self.zero_is_off else ""
            raise ConfigError(f"{self.flag} must be {off}at least {low}, not {value}.")
        high = NUMBER_MAX if self.high is None else self.high
        if isinstance(value, int) and value > high:
            raise ConfigError(f"{self.flag} must be at most {high}, not {value}.")

    def show(self, value: object) -> str:
        """Return the value as CONFIG GET and the docs show it."""
        return self.kind.show(value)


def as_text(value: object) -> str:
    """Return the value of a setting as it is written in a flag or a variable."""
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, (list, tuple)) and not isinstance(value, (Address, AnnouncedAddress)):
        return ",".join(str(item) for item in value)
    return str(value)


def parse_size(text: str) -> int:
    """Read a size as Redis does: 64mb is 64*1024*1024 bytes, 64m is 64,000,000."""
    match = re.fullmatch(r"(\d+)\s*([a-z]*)", text.strip().lower())
    if match is None or match[2] not in SIZE_UNITS:
        raise ValueError(text)
    return int(match[1]) * SIZE_UNITS[match[2]]


def show_size(count: int) -> str:
    """Format a size in the largest binary unit that divides it evenly."""
    for unit in ("gb", "mb", "kb"):
        if count and count % SIZE_UNITS[unit] == 0:
            return f"{count // SIZE_UNITS[unit]}{unit}"
    return str(count)


def _size_or_share(text: str) -> int:
    """Parse a size, or a percentage, which is returned as a negative number."""
    share = re.fullmatch(r"(100|\d?\d)%", text.strip())
    return -int(share[1]) if share else parse_size(text)


def _count_or_auto(text: str) -> int:
    if text.strip().lower() == "auto":
        return AUTO
    if int(text) < 0:
        raise ValueError(text)
    return int(text)


def _save_points(text: str) -> tuple[int, ...]:
    numbers = tuple(map(int, text.replace(",", " ").split()))
    if len(numbers) % 2 or 0 in numbers[::2] or any(number < 0 for number in numbers):
        raise ValueError(text)
    return numbers


def _text(value: str) -> str:
    return value.strip()


def _lower_case(value: str) -> str:
    return value.strip().lower()


def _log_level(value: str) -> str:
    word = _lower_case(value)
    # Accept Redis's level names too.
    return {"verbose": "info", "notice": "info", "nothing": "error"}.get(word, word)


def _log_format(value: str) -> str:
    word = _lower_case(value)
    return "text" if word in ("legacy", "logfmt") else word  # Accept Valkey's format names too.


def age_keys(text: str) -> tuple[str, ...]:
    """Split a text into age keys, without comments, quotes, invisible marks and the label of age-keygen."""
    return tuple(re.sub(r"#[^\r\n]*|Public key:|[,\"'\ufeff\ufffd\u200b\x00\x1a]", " ", text).split())


_URL = re.compile(r"\s*([A-Za-z][A-Za-z0-9+.:-]*://)")


def local_path(text: str) -> Path:
    """Return a path, or raise ConfigError for a URL.  The error omits the URL, which may hold a password."""
    if url := _URL.match(text):
        raise ConfigError(
            f"A URL ({url[1]}...) can't be used here. Give a path on a local or mounted file system."
        )
    return Path(text)


def _optional_path(text: str) -> Path | None:
    try:
        return local_path(text).expanduser() if text.strip() else None
    except RuntimeError:  # The path starts with ~name for an unknown user.
        raise ValueError(text) from None


def _places(text: str) -> tuple[str, ...]:
    return tuple(
        str(OPTIONAL_DIRECTORY_OR_URL.parse(each.strip())) for each in text.split(",") if each.strip()
    )


def _time(text: str) -> str:
    if text := text.strip():
        parse_unix_ms(text)
    return text


def _optional_address(text: str) -> Address | None:
    return parse_address(text) if text.strip() else None


def _optional_announced(text: str) -> AnnouncedAddress | None:
    return parse_announced(text) if text.strip() else None


def _show_optional(value: object) -> str:
    return "" if value is None else str(value)


def _yes_or_no(text: str) -> bool:
    word = text.strip().lower()
    if word in ("yes", "true", "on", "1"):
        return True
    if word in ("no", "false", "off", "0"):
        return False
    raise ValueError(text)


def _words(text: str) -> tuple[str, ...]:
    return tuple(word.strip().lower() for word in text.split(",") if word.strip())


def _percentiles(text: str) -> tuple[float, ...]:
    found = tuple(map(float, text.replace(",", " ").split()))
    if not all(0 <= each <= 100 for each in found):
        raise ValueError(text)
    return found


COUNT = SettingType("a whole number", "N", int)
COUNT_OR_AUTO = SettingType(
    "a whole number or auto", "N|auto", _count_or_auto, lambda value: "auto" if value == AUTO else str(value)
)
MILLISECONDS = SettingType("a whole number of milliseconds", "MS", int)
SECONDS = SettingType("a whole number of seconds", "SECONDS", int)
PERCENT = SettingType("a whole number of percent", "PERCENT", int)
PORT = SettingType("a port number", "PORT", int)
SIZE = SettingType("a size such as 64mb", "SIZE", parse_size, show_size)
SIZE_OR_OFF = SettingType(
    "a size such as 64mb, or -1",
    "SIZE",
    lambda text: -1 if text.strip() == "-1" else parse_size(text),
)
SIZE_OR_SHARE = SettingType(
    "a size such as 64mb, or a percentage such as 5%",
    "SIZE",
    _size_or_share,
    lambda value: f"{-value}%" if value < 0 else str(value),
)
MICROSECONDS = SettingType("a whole number of microseconds", "US", int)
OCTAL = SettingType("an octal number", "MODE", lambda text: int(text, 8), "{:o}".format)
EVENT_LETTERS = SettingType("some of the letters Ag$lshzxeKEtmdn", "LETTERS", parse_event_classes)
PERCENTILES = SettingType(
    "numbers from 0 to 100", "P ...", _percentiles, lambda value: " ".join(f"{each:g}" for each in value)
)
SAVE_POINTS = SettingType(
    "pairs of seconds and writes, such as 3600 1 300 100",
    "SECONDS WRITES ...",
    _save_points,
    lambda value: " ".join(map(str, value)),
)
TEXT = SettingType("a text", "TEXT", _text)
WORD = SettingType("a word", "WORD", _lower_case)
LOCALITY = SettingType("a locality", "KEY=VALUE,...", parse_locality)
LOG_LEVEL = WORD._replace(parse=_log_level)
LOG_FORMAT = WORD._replace(parse=_log_format)
YES_OR_NO = SettingType("yes or no", "yes|no", _yes_or_no, lambda value: "yes" if value else "no")
WORDS = SettingType("a list of words separated by commas", "WORD,...", _words, ",".join)
NAMES = SettingType(
    "a list of names", "NAME ...", lambda text: tuple(text.replace(",", " ").split()), " ".join
)
AGE_KEYS = NAMES._replace(parse=age_keys)
OWN_ADDRESS = SettingType("HOST:PORT", "HOST:PORT", lambda text: parse_address(text, any_port=True))
OPTIONAL_ADDRESS = SettingType("HOST:PORT", "HOST:PORT", _optional_address, _show_optional)
OPTIONAL_OWN_ADDRESS = OPTIONAL_ADDRESS._replace(
    parse=lambda text: OWN_ADDRESS.parse(text) if text.strip() else None
)
ADDRESSES = SettingType(
    "HOST:PORT,...", "HOST:PORT,...", parse_addresses, lambda value: ",".join(map(str, value))
)
OPTIONAL_ANNOUNCED = SettingType(
    "HOST[:PORT[:PRIMARY:REPLICA]]", "HOST[:PORT...]", _optional_announced, _show_optional
)
PATH = SettingType("a path", "DIR", lambda text: local_path(text).expanduser())
OPTIONAL_PATH = SettingType("a path", "FILE", _optional_path, _show_optional)
OPTIONAL_DIRECTORY_OR_URL = SettingType(
    "a path or a URL",
    "DIR|URL",
    lambda text: text if _URL.match(text) else _optional_path(text),
    _show_optional,
)
DIRECTORIES_OR_URLS = SettingType("paths or URLs separated by commas", "DIR|URL,...", _places, ",".join)
TIME = SettingType(f"a time such as 2026-03-01T14:30:00Z, a Unix time in seconds, or {LATEST}", "TIME", _time)
OPTIONAL_DIRECTORY = OPTIONAL_PATH._replace(placeholder="DIR")


def setting(default: Any, kind: SettingType, section: str, doc: str, **facts: Any) -> Any:
    """Declare a field of `Settings`.  `facts` supplies the optional fields of its `Setting`."""
    metadata = {"kind": kind, "section": section, "doc": " ".join(doc.split()), "facts": facts}
    return dataclasses.field(default=default, metadata=metadata, repr=not facts.get("secret", False))


def settings_of(config_class: type) -> tuple[Setting, ...]:
    """Return the settings that a class declares, in the order of its fields."""
    return tuple(
        Setting(
            field.name,
            cast("SettingType", field.metadata["kind"]),
            field.metadata["section"],
            field.metadata["doc"],
            field.default,
            **field.metadata["facts"],
        )
        for field in dataclasses.fields(config_class)
    )
