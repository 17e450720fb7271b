"""Explains a line of a configuration file that is not TOML, and shows how to write it.

A message repeats a name only if it is a known one, and a value only if it can't hold a secret.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Collection
from typing import Final

from redraft.base.configuration.redis_settings import ALIASES, FIXED, IGNORED, IMMUTABLE, RESTRICTED
from redraft.base.configuration.settings import SETTINGS

_LINE: Final = re.compile(r"""\s*["']?([\w-]+)["']?(\s*[=:]|\s|$)\s*(.*?)\s*""")
_QUOTES: Final = "\"'\u201c\u201d\u201e\u2018\u2019"
_SECRETS: Final = "|".join(each.name.replace("_", ".") for each in SETTINGS if each.secret)
_MAY_BE_SECRET: Final = re.compile(rf"(?i)\b({_SECRETS}|masterauth)\b|://.*[@?]|AGE-SECRET-KEY")
_OF_REDIS: Final = "If this file is a redis.conf, use `name value` on every line, and a name without .toml."


def explain_toml_error(text: str, error: tomllib.TOMLDecodeError, names: Collection[str]) -> str:
    """Return the place of an error and the cure, as the end of a sentence.  `names` are the valid keys."""
    lines = text.rstrip().split("\n")
    place = re.search(r"\(at line (\d+)", str(error))
    number = min(int(place[1]), len(lines)) if place else len(lines)
    line = lines[number - 1].rstrip("\r")
    if "\r" in line:
        return f"line {number} has a carriage return without a line feed: save it with LF or CRLF line ends."
    key, separator, value = found.groups() if (found := _LINE.fullmatch(line)) else ("", "", "")
    name, advice = key.replace("-", "_").lower(), "" if "=" in separator else f" {_OF_REDIS}"
    if name not in names:
        if any(key.lower() in each for each in (ALIASES, FIXED, IGNORED, IMMUTABLE, RESTRICTED)):
            return f"line {number} has {key}, which only a redis.conf can set: remove it. {_OF_REDIS}"
        return f'{error}. Write each setting as name = "value".'
    if "overwrite" in str(error):
        return f"line {number} sets {name} a second time: keep one of them."
    corrected = '"..."' if _MAY_BE_SECRET.search(line) or not value else _quoted(value)
    return f"in line {number}, write {name} = {corrected} (text needs straight quotes).{advice}"


def _quoted(value: str) -> str:
    """Return what was meant as a value in TOML, without a comment.  A list becomes a text with commas."""
    value = re.sub(r"\s+#.*", "", value).rstrip(";,")
    if re.fullmatch(r"\[.*\]", value):
        value = ",".join(each.strip().strip(_QUOTES) for each in value[1:-1].split(","))
    value = value.strip(_QUOTES)
    return value if re.fullmatch(r"0|-?[1-9][0-9]*", value) else json.dumps(value, ensure_ascii=False)
