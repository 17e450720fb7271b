from collections.abc import Callable

from redraft.accel.multiplexer import Bundled, Detached, Events, Profile, Received, Replied, Stream, Watch
from redraft.accel.scan import CommandSpec

class Multiplexer:
    def __init__(
        self,
        commands: list[CommandSpec],
        read_bytes: int,
        pipeline_commands_max: int,
        kept_bytes_max: int,
        reply_bytes_max: int,
        bundle_bytes: int,
        bundle_commands: int,
        one_group: bool = False,
        /,
    ) -> None:
        """`commands` is the table that the scanner is configured with; C needs a copy.

        A pipeline is what one read of `read_bytes` has.  It is taken if at most `kept_bytes_max` are left
        over, of a transaction and of what follows.  A bundle takes no more clients once it has `bundle_bytes`
        or `bundle_commands`.  With `one_group`, a pipeline for several groups is not taken.
        """

    def attach(self, fd: int, number: int, profile: Profile, stream: Stream | None = None, /) -> None:
        """Serve a non-blocking socket, by `stream` if there is one."""

    def detach(self, fd: int, /) -> Detached:
        """Serve a socket no longer; its requests stay in their bundles.  Raises KeyError."""

    def watch(self, fd: int, watch: Watch, /) -> None:
        """Replace a client's watched keys.  Raises KeyError."""

    def receive(
        self,
        events: Events,
        now_ms: float,
        roles: bytes,
        is_over_memory: Callable[[int], bool],
        is_left: Callable[[bytes], bool] | None = None,
        /,
    ) -> Received:
        """Take the pipelines of attached clients; `roles` has the `Role` of each command.

        `is_left` gets the complete commands of each pipeline, and says whether the caller wants them.
        """

    def take(self) -> list[Bundled]:
        """Return and forget the bundles of what was received."""

    def reply(self, group: int, members: bytes, replies: list[bytes], /) -> Replied:
        """Take the replies to a bundle, and answer the clients that have all of theirs."""
