"""Connects to a bucket through obstore, and turns its failures into one-line OSErrors.

obstore reads most `AWS_*` variables itself.  This module adds those that it ignores.  An error never quotes a
store's whole reply, because that can repeat the request with its session token.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from obstore.store import ClientConfig, ObjectStore

RETRY_S: Final = 120.0
"""How long a failed request is retried, once this process has reached the bucket."""
REQUEST_S_MAX: Final = 60.0
CONNECT_S_MAX: Final = 5.0
FIRST_RETRY_S: Final = 1.0
"""How long the first request is retried.  It is short so that a wrong endpoint is reported quickly."""

_ENDPOINT: Final = (
    r"https?://([\w.-]+|\[[\w:]+\])"
    r"(:([0-5]?\d{1,4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5]))?"  # The port is at most 65535.
    r"(/[\w./-]*)?",
    "a URL like https://HOST:PORT",
)
_VARIABLES: Final = {
    **dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS"), _ENDPOINT),
    **dict.fromkeys(("AWS_REGION", "AWS_DEFAULT_REGION"), (r"[\w.-]+", "a name like eu-west-1")),
    **dict.fromkeys(
        ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"),
        (r"[ -~]*", "ASCII text without a line break"),
    ),
}
"""The valid form of each environment variable, checked here because obstore panics on malformed values."""
_IDENTITIES: Final = (
    ("AWS_ACCESS_KEY_ID",),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""obstore asks the EC2 metadata service unless one of these sets of variables is complete."""
_ERRNOS: Final = {
    "FileNotFoundError": errno.ENOENT,
    "AlreadyExistsError": errno.EEXIST,
    "PermissionDeniedError": errno.EACCES,
}
_EXPLANATIONS: Final = {
    r"<Code>NoSuchBucket<": "The bucket does not exist",
    r"redirect without LOCATION": "The bucket is in another region: set AWS_REGION",
    r"\ARequest precondition": "The object was replaced while it was being read",
    r"<Code>(\w+)</Code>\s*<Message>([^<\n]*?)\.?<": r"The store replied \1: \2",
    r"\AObject at location .* not found": "No such object",
    r"status code: (\d+[\w ]*)": r"The store replied \1",
    r"/latest/api/token": "No credentials are set, and the EC2 metadata service does not answer",
    r"InvalidCertificate\(\s*(\w+)": r"The store's certificate is not trusted (\1): check AWS_CA_BUNDLE",
    r'(?s)Error performing \w+ (\w+://[\w.:\[\]-]+)/.*message: "(.*?)"': r"No answer from \1: \2",
    r"Error performing \w+ (\w+://[\w.:\[\]-]+)/": r"No answer from \1",
    r"Error performing \w+ REDACTED": "No answer from the service for credentials",
    r"InvalidHeaderValue": "A credential or its token file contains a line break or a control character",
    r".*": r"\g<0>",
}
"""Maps patterns in obstore's error messages to the text that users see.  The first match wins."""

_stores: Final[dict[object, ObjectStore]] = {}


@contextmanager
def bucket_for(root: str, key: str, retry_s: float) -> Iterator[ObjectStore]:
    """Yield the client of a bucket such as `s3://name`, for requests about `key`; raises OSError.

    Don't use it in the main thread, where it would also catch Ctrl-C.
    """
    for name in [name for name, value in os.environ.items() if name.startswith("AWS_") and not value]:
        del os.environ[name]  # Templates leave unused variables empty, and obstore would use them.
    settings = (root, retry_s, *(each for each in os.environ.items() if each[0].startswith("AWS_")))
    try:
        if settings not in _stores:
            # Unlike a HEAD request, a listing distinguishes a missing bucket from a missing key.
            next(_connect(root, FIRST_RETRY_S).list(key, chunk_size=1), None)
            _stores[settings] = _connect(root, retry_s)
        yield _stores[settings]
    except BaseException as error:  # noqa: BLE001 - a panic in obstore is no Exception, and would end a node
        number = _ERRNOS.get(type(error).__name__, errno.EIO) if settings in _stores else errno.EIO
        text = next(
            found.expand(ours)
            for theirs, ours in _EXPLANATIONS.items()
            if (found := re.search(theirs, str(error)))
        )
        raise OSError(number, text, f"{root}/{key}") from None


def _connect(root: str, retry_s: float) -> ObjectStore:
    from obstore.store import from_url  # noqa: PLC0415 - most processes never need it

    # Plain HTTP is used only if the endpoint's URL asks for it.
    options: ClientConfig = {
        "allow_http": True,
        "timeout": timedelta(seconds=REQUEST_S_MAX),
        "connect_timeout": timedelta(seconds=CONNECT_S_MAX),
    }
    if root.startswith("s3:"):
        _check_variables()
        if bundle := os.environ.get("AWS_CA_BUNDLE"):
            options["root_certificate"] = Path(bundle).read_bytes()
    return from_url(
        root,
        client_options=options,
        retry_config={
            "retry_timeout": timedelta(seconds=retry_s),
            "max_retries": 10_000,  # Only the timeout should end the retries.
            "backoff": {"max_backoff": timedelta(seconds=2)},
        },
    )


def _check_variables() -> None:
    for name, (pattern, expected) in _VARIABLES.items():
        if name in os.environ and not re.fullmatch(pattern, os.environ[name], re.ASCII):
            raise ValueError(f"{name} must be {expected}")
    if os.environ.get("AWS_PROFILE") and not os.environ.get("AWS_ACCESS_KEY_ID"):
        raise ValueError(
            'AWS_PROFILE is not supported: run eval "$(aws configure export-credentials --format env)" first'
        )
    has_identity = any(all(map(os.environ.get, names)) for names in _IDENTITIES)
    if not has_identity and os.environ.get("AWS_EC2_METADATA_DISABLED", "").lower() == "true":
        raise ValueError("No credentials were found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
