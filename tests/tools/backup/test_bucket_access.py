"""Credentials, certificates and errors of an object store, against mocks on loopback."""

from __future__ import annotations

import json
from urllib.parse import parse_qsl, urlsplit

import pytest

from redraft.cli.main import run
from redraft.storage.archive import buckets, layout
from redraft.storage.archive.locations import ObjectPath, location_of
from tests.support.backup.http_mock import http_mock
from tests.support.certificates import Authority
from tests.support.object_store import environment_for

URL = "s3://bucket/monday"
NO_KEY = {"AWS_ACCESS_KEY_ID": None, "AWS_SECRET_ACCESS_KEY": None}
ROLE = {"AccessKeyId": "ROLE", "SecretAccessKey": "secret", "Expiration": "2099-01-01T00:00:00Z"}


def change(monkeypatch, variables):
    for name, value in variables.items():
        monkeypatch.delenv(name) if value is None else monkeypatch.setenv(name, str(value))


def answer_as_aws(request):
    if "AssumeRoleWithWebIdentity" in request.path + request.body.decode():
        text = "".join(f"<{name}>{value}</{name}>" for name, value in (ROLE | {"SessionToken": "t"}).items())
        for tag in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            text = f"<{tag}>{text}</{tag}>"
        return 200, text
    if request.path.endswith("/role"):
        return 200, json.dumps(ROLE | {"Token": "t"})
    return 200, "role" if request.path.startswith("/latest") else "<ListBucketResult/>"


@pytest.fixture
def aws(tmp_path, monkeypatch):
    """Gives one HTTPS server that stands for S3, STS and the metadata services."""
    authority, bundle = Authority(tmp_path), tmp_path / "bundle.pem"
    bundle.write_text(Authority(tmp_path / "other").file.read_text() + authority.file.read_text())
    monkeypatch.setattr(buckets, "FIRST_RETRY_S", 0)
    with http_mock(tls=authority.context(authority.issue(), server_side=True)) as server:
        server.answer = answer_as_aws
        change(monkeypatch, environment_for(server.url))
        change(monkeypatch, {"AWS_CA_BUNDLE": bundle, "AWS_ENDPOINT_URL_STS": server.url})
        files = {"AWS_CONFIG_FILE": "config", "AWS_SHARED_CREDENTIALS_FILE": "credentials", "PATH": ""}
        change(monkeypatch, {name: tmp_path / file for name, file in files.items()})
        yield server


def error_of(capfd, url=URL):
    assert run(["backup", "verify", url])
    said = capfd.readouterr().err
    assert "secret" not in said
    assert url != URL or said.count("\n") == 1
    return said


@pytest.mark.parametrize("kind", ["web identity", "pod identity", "instance"])
def test_a_role_signs_the_requests(aws, monkeypatch, tmp_path, kind):
    (token := tmp_path / "token").write_text("of-the-pod")
    variables = {
        "web identity": {"AWS_WEB_IDENTITY_TOKEN_FILE": token, "AWS_ROLE_ARN": "arn:aws:iam::1:role/x"},
        "pod identity": {
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{aws.url}/role",
        },
        "instance": {"AWS_EC2_METADATA_DISABLED": "false"},  # AWS_METADATA_ENDPOINT names the mock
    }
    change(monkeypatch, NO_KEY | variables[kind] | {"AWS_DEFAULT_REGION": "eu-west-3"})
    assert location_of(URL).iterdir() == []
    first, signature = aws.requests[0], aws.requests[-1].headers["Authorization"]
    assert ("Credential=ROLE/" in signature, "/eu-west-3/" in signature) == (True, True)
    assert ("of-the-pod" in f"{first.path}{first.headers}{first.body}") == (kind != "instance")


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        (NO_KEY, "No credentials were found"),
        (NO_KEY | {"AWS_ROLE_ARN": "without a token"}, "No credentials were found"),
        (NO_KEY | {"AWS_PROFILE": "work"}, "no such profile"),
        ({"AWS_SECRET_ACCESS_KEY": None}, "Missing SecretAccessKey"),
        ({"AWS_SESSION_TOKEN": "secret\n"}, "AWS_SESSION_TOKEN must be"),
        ({"AWS_ENDPOINT_URL": "{address}"}, "AWS_ENDPOINT_URL must be"),
        ({"AWS_ENDPOINT_URL": "http://127.0.0.1:99999"}, "AWS_ENDPOINT_URL must be"),
        ({"AWS_ENDPOINT_URL": "http://ada:secret@{address}"}, "AWS_ENDPOINT_URL must be"),
        ({"AWS_CA_BUNDLE": None}, "certificate is not trusted"),
        ({"AWS_CA_BUNDLE": "/missing.pem"}, "/missing.pem"),
    ],
)
def test_wrong_variables_are_reported_before_any_request(aws, monkeypatch, capfd, variables, expected):
    address = aws.url.removeprefix("https://")
    change(monkeypatch, {name: value and value.format(address=address) for name, value in variables.items()})
    assert expected in error_of(capfd)
    assert not aws.requests


@pytest.mark.parametrize(
    ("status", "text", "expected"),
    [
        (301, "", "set AWS_REGION"),
        (403, "<Code>Odd</Code><Message>No.</Message><CanonicalRequest>secret<", "replied Odd: No.\n"),
        (502, "<html>\nsecret", "replied 502 Bad Gateway"),
    ],
)
def test_a_refusal_is_one_line(aws, capfd, status, text, expected):
    aws.answer = lambda _request: (status, text)
    assert expected in error_of(capfd)


def test_empty_variables_count_as_unset(aws, monkeypatch):
    empty = dict.fromkeys([*NO_KEY, "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_ENDPOINT_URL_S3"], "")
    change(monkeypatch, empty | {"AWS_EC2_METADATA_DISABLED": "false"})  # The metadata endpoint is the mock.
    assert location_of(URL).iterdir() == []
    assert "Credential=ROLE/" in aws.requests[-1].headers["Authorization"]


def test_a_panic_is_an_error_that_a_node_survives(aws, monkeypatch, tmp_path):
    (token := tmp_path / "token").write_text("of-the-pod\n")
    change(monkeypatch, NO_KEY | {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token})
    change(monkeypatch, {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{aws.url}/role"})
    with pytest.raises(OSError, match="line break"):
        location_of(URL).iterdir()


def test_a_bisection_fetches_one_page_for_each_step(aws):
    def page(request):
        query = dict(parse_qsl(urlsplit(request.path).query))
        after, is_name, _ = query.get("start-after", "1").partition("-")
        first = int(query.get("continuation-token") or int(after[-8:]) + bool(is_name))
        text = "".join(
            f"<Contents><Key>monday/{number:08}-x.log</Key><Size>1</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for number in range(first, 10_000)[:1000]
        )
        more = f"<NextContinuationToken>{first + 1000}</NextContinuationToken>" * (first + 1000 < 10_000)
        return 200, f"<ListBucketResult>{text}{more}</ListBucketResult>"

    aws.answer = page
    assert layout.last_number(location_of(URL)) == 9999
    assert len(aws.requests) < 30
    assert len(list(layout.files_from(location_of(URL), 7500))) == 2500

    def cut_second_page(request):
        request.is_cut = len(aws.requests) == 2
        return page(request)

    aws.answer, aws.requests = cut_second_page, []
    assert [int(each.name[:8]) for each in layout.files_from(location_of(URL), 7500)] == [
        *range(7500, 10_000)
    ]


def test_a_dead_endpoint_is_named(aws, capfd):
    aws.shutdown()
    aws.server_close()
    assert f"No answer from {aws.url}: Connection refused" in error_of(capfd)


@pytest.mark.parametrize(
    "url",
    ["s3:/b/x", "S3:b", "gs:\\\\b", "s3://", "s3://ada:secret@b/x", "s3://b//x", "s3://b/../x", "s3://b/x\n"],
)
def test_a_wrong_url_is_refused(aws, capfd, url):
    assert "A URL" in error_of(capfd, url)
    assert not aws.requests


@pytest.mark.parametrize("setting", ["", "credential_process = aws 'own words'", "role_arn = arn:x"])
def test_a_profile_signs_the_requests(aws, monkeypatch, tmp_path, setting):
    """The only program on the PATH stands in for the AWS CLI."""
    (program := tmp_path / "aws").write_text(f"#!/bin/sh\necho '{json.dumps(ROLE)}'")
    program.chmod(0o700)
    (tmp_path / "config").write_text(f"[profile work]\nregion = eu-west-3\n{setting}")
    if not setting:
        text = "[work]\r\naws_access_key_id = ROLE\r\naws_secret_access_key = se%cret"
        (tmp_path / "credentials").write_text(text, "utf-8-sig")
    change(monkeypatch, NO_KEY | {"AWS_PROFILE": "work"})
    assert location_of(URL).iterdir() == []
    signature = aws.requests[-1].headers["Authorization"]
    assert ("Credential=ROLE/" in signature, "/eu-west-3/" in signature) == (True, True)


def test_a_profile_names_the_endpoint_unless_a_variable_does(aws, monkeypatch, tmp_path):
    """No request is sent."""
    text = "[default]\nservices = own\ncredential_process = x\n"
    text += f"[services own]\ns3 =\n  endpoint_url = {aws.url}/own"
    (tmp_path / "config").write_text(text)
    change(monkeypatch, NO_KEY | {"AWS_PROFILE": "default"})
    assert "/own" not in str(buckets._connect("s3://bucket", 0, checksums=False).config)
    monkeypatch.delenv("AWS_ENDPOINT_URL")
    assert buckets._connect("s3://bucket", 0, checksums=False).config["endpoint"] == f"{aws.url}/own"


@pytest.mark.parametrize(
    ("text", "expected"), [("secret", "not a valid file"), ("role_arn = x", "needs the program aws")]
)
def test_a_broken_profile_is_explained(aws, monkeypatch, tmp_path, capfd, text, expected):
    (tmp_path / "config").write_text(f"[profile work]\n{text}")
    change(monkeypatch, NO_KEY | {"AWS_PROFILE": "work"})
    assert expected in error_of(capfd)
    assert not aws.requests


@pytest.mark.slow
def test_a_request_that_obstore_has_given_up_is_not_repeated(aws):
    path = ObjectPath("s3://bucket", "monday", retry_s=1)
    path.iterdir()
    aws.answer = lambda _request: (503, "<Code>SlowDown</Code><Message>Wait</Message>")
    with (
        pytest.raises(OSError, match="SlowDown") as caught,
        buckets.bucket_for(path.root, path.key, 1) as bucket,
    ):
        bucket.get(path.key)
    assert caught.type is OSError
