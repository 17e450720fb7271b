"""The settings for users, the audit log and TLS, which `settings.Settings` inherits."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from redraft.base.address import AnnouncedAddress
from redraft.base.configuration.keyspace_settings import KeyspaceSettings
from redraft.base.configuration.setting_types import (
    COUNT,
    NAMES,
    OPTIONAL_ANNOUNCED,
    OPTIONAL_DIRECTORY,
    OPTIONAL_PATH,
    PORT,
    TEXT,
    WORD,
    YES_OR_NO,
    setting,
)
from redraft.base.limits import (
    PORT_MAX,
)

USERS, TLS = "Users and passwords", "TLS"


# Only `Config` needs the generated methods.
@dataclass(frozen=True, slots=True, kw_only=True, init=False, repr=False, eq=False)
class SecuritySettings(KeyspaceSettings):
    """The security settings.

    They inherit the keyspace settings only because a class can't have two bases with slots.
    """

    requirepass_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        USERS,
        """The file that contains the password of the `default` user, unless `aclfile` sets one. A start
        applies a [changed](../operating/security.md#passwords-in-the-configuration) password to the whole
        cluster.""",
    )
    requirepass: str = setting(
        "",
        TEXT,
        USERS,
        """The password of the `default` user, as an alternative to `requirepass_file`. `CONFIG SET
        requirepass` changes the password for the whole cluster.""",
        secret=True,
    )
    aclfile: Path | None = setting(
        None,
        OPTIONAL_PATH,
        USERS,
        """A file of users in Redis's ACL format. A start applies its changes, `ACL LOAD` applies all of it,
        and `ACL SAVE` writes it.""",
    )
    acllog_max_len: int = setting(
        128, COUNT, USERS, "The number of entries that `ACL LOG` keeps.", low=0, live=True
    )
    audit_log: Path | None = setting(
        None,
        OPTIONAL_PATH,
        USERS,
        """Append failed logins and administrative commands to this [audit log](../operating/audit.md), which
        is a file, `/dev/stdout` or `/dev/stderr`.""",
    )
    enable_debug_command: str = setting(
        "no",
        WORD,
        USERS,
        "Allow the `DEBUG` command, which is meant for tests and can stop the node.",
        choices=("yes", "no"),
    )
    protected_mode: str = setting(
        "auto",
        WORD,
        USERS,
        """Accept only clients on the node's own machine as long as the `default` user has no password. `auto`
        means `yes`, unless the cluster was created with a release that had no passwords.""",
        choices=("auto", "yes", "no"),
        live=True,
    )

    tls_port: int = setting(
        0,
        PORT,
        TLS,
        "The client port with TLS. 0 disables TLS for clients.",
        low=0,
        high=PORT_MAX,
    )
    tls_primary_port: int = setting(
        0,
        PORT,
        TLS,
        "The primary port with TLS. The default is `tls_port` + 1000.",
        low=0,
        high=PORT_MAX,
    )
    tls_replica_port: int = setting(
        0,
        PORT,
        TLS,
        "The replica port with TLS. The default is `tls_port` + 2000.",
        low=0,
        high=PORT_MAX,
    )
    tls_announce: AnnouncedAddress | None = setting(
        None,
        OPTIONAL_ANNOUNCED,
        TLS,
        "The equivalent of `announce` for clients of the TLS ports. The default is the host of `announce`.",
    )
    plain_ports: bool = setting(
        True,
        YES_OR_NO,
        TLS,
        """Open the client, primary and replica ports without TLS. With `no`, `listen` still identifies the
        node, and `tls_port` can use its port number.""",
    )
    tls_cert_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        TLS,
        "The PEM file that contains the node's certificate, followed by any intermediate CA certificates.",
        live=True,
    )
    tls_key_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        TLS,
        "The private key for `tls_cert_file`, if that file does not contain it.",
        live=True,
    )
    tls_key_file_pass: str = setting(
        "",
        TEXT,
        TLS,
        "The passphrase of the private key for `tls_cert_file`.",
        secret=True,
    )
    tls_client_cert_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        TLS,
        """The certificate that this node presents when it connects to other nodes. The default is
        `tls_cert_file`.""",
        live=True,
    )
    tls_client_key_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        TLS,
        "The private key for `tls_client_cert_file`, if that file does not contain it.",
        live=True,
    )
    tls_client_key_file_pass: str = setting(
        "",
        TEXT,
        TLS,
        "The passphrase of the private key for `tls_client_cert_file`.",
        secret=True,
    )
    tls_ca_cert_file: Path | None = setting(
        None,
        OPTIONAL_PATH,
        TLS,
        """The file of CA certificates used to verify clients and other nodes. The system's CAs are not
        trusted.""",
        live=True,
    )
    tls_ca_cert_dir: Path | None = setting(
        None,
        OPTIONAL_DIRECTORY,
        TLS,
        "A directory of CA certificates, prepared with `openssl rehash`.",
        live=True,
    )
    tls_auth_clients: str = setting(
        "yes",
        WORD,
        TLS,
        """Require clients to present a certificate. With `optional`, a client can connect without one, but
        any certificate that it presents must be valid.""",
        choices=("yes", "no", "optional"),
        live=True,
    )
    tls_cluster: str = setting(
        "no",
        WORD,
        TLS,
        """Use mutual TLS between nodes. With `prefer`, a node connects with TLS but still accepts plain
        connections. Use that as the step between `no` and `yes` in a running cluster.""",
        choices=("no", "prefer", "yes"),
        live=True,
    )
    tls_protocols: tuple[str, ...] = setting(
        ("TLSv1.2", "TLSv1.3"),
        NAMES,
        TLS,
        "The TLS versions that clients can use. Nodes always use TLS 1.3 with each other.",
        choices=("TLSv1.2", "TLSv1.3"),
        live=True,
    )
    tls_ciphers: str = setting(
        "",
        TEXT,
        TLS,
        "The ciphers for TLS 1.2, in OpenSSL's notation. The default is the list of Python's `ssl` module.",
        live=True,
    )
