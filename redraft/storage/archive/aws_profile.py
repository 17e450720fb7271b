"""Reads a profile from the files of the AWS CLI, which obstore ignores.

Roles and single sign-on are left to the AWS CLI itself.  No error quotes a file or a program's output,
because both contain secrets.
"""

from __future__ import annotations

import configparser
import json
import os
import re
import shlex
import subprocess
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from obstore.store import S3Credential

LIFETIME: Final = timedelta(minutes=6)
"""The lifetime of credentials that state none.  obstore asks again 5 minutes before they expire."""
PROCESS_S_MAX: Final = 60.0
CREDENTIAL_SETTINGS: Final = {
    "aws_access_key_id",
    "credential_process",
    "role_arn",
    "sso_role_name",
    "login_session",
}
"""A profile without any of these settings leaves the credentials to the environment."""


def read_profile(name: str) -> dict[str, str]:
    """Return a profile's settings from both files; raises ValueError and OSError."""
    config = _sections("AWS_CONFIG_FILE", "~/.aws/config")
    credentials = _sections("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")
    section = name if name == "default" and name in config else f"profile {name}"
    if section not in config and name not in credentials:
        raise ValueError(
            f"AWS_PROFILE is {name}, but the AWS config and credentials files have no such profile"
        )
    profile = config.get(section, {}) | credentials.get(name, {})
    services = config.get(f"services {profile.get('services')}", {})
    if endpoint := re.search(r"endpoint_url\s*=\s*(\S+)", services.get("s3", "")):
        profile["endpoint_url"] = endpoint[1]
    return profile


def _sections(variable: str, default: str) -> dict[str, dict[str, str]]:
    path = Path(os.environ.get(variable, default)).expanduser()
    parser = configparser.RawConfigParser(strict=False)
    try:
        with suppress(FileNotFoundError):
            data = path.read_bytes()
            parser.read_string(data.decode(json.detect_encoding(data), "replace"))
        return {" ".join(shlex.split(name)): dict(parser[name]) for name in parser.sections()}
    except (configparser.Error, ValueError):
        raise ValueError(f"{path} is not a valid file of AWS profiles") from None


def credentials_of(name: str) -> S3Credential:
    """Return a profile's current credentials; raises ValueError and OSError."""
    profile = read_profile(name)
    if "role_arn" not in profile and "sso_role_name" not in profile:
        if "aws_access_key_id" in profile:
            if "aws_secret_access_key" not in profile:
                raise ValueError(f"The AWS profile {name} has no aws_secret_access_key")
            return {
                "access_key_id": profile["aws_access_key_id"],
                "secret_access_key": profile["aws_secret_access_key"],
                "token": profile.get("aws_session_token") or None,
                "expires_at": datetime.now(UTC) + LIFETIME,
            }
        if command := profile.get("credential_process"):
            return _ask_program(shlex.split(command), name)
    return _ask_program(["aws", "configure", "export-credentials", "--profile", name], name)


def _ask_program(words: list[str], name: str) -> S3Credential:
    try:
        output = subprocess.check_output(  # noqa: S603 - the user's own profile names the program
            words, stdin=subprocess.DEVNULL, timeout=PROCESS_S_MAX
        )
        fields = json.loads(output)
        expiry = fields.get("Expiration")
        expires_at = datetime.fromisoformat(expiry) if expiry else datetime.now(UTC) + LIFETIME
        return {
            "access_key_id": fields["AccessKeyId"],
            "secret_access_key": fields["SecretAccessKey"],
            "token": fields.get("SessionToken"),
            "expires_at": expires_at.astimezone(UTC),
        }
    except OSError as error:
        raise ValueError(f"The AWS profile {name} needs the program {words[0]}: {error.strerror}") from None
    except (subprocess.SubprocessError, ValueError, KeyError):
        raise ValueError(f"The AWS profile {name} got no credentials from the program {words[0]}") from None
