"""REDRAFT UPGRADE: holds or finishes the switch to a new release (`node.control.semantics_upgrade`)."""

from __future__ import annotations

from redraft import __version__
from redraft.base.plurals import listed
from redraft.base.resp import CommandError
from redraft.commands.errors import SYNTAX
from redraft.node.control.semantics_upgrade import FINISH, FINISHING, HOLD
from redraft.node.runtime.scheduler import wait_until
from redraft.replica.state.group_transactions import CHANGED
from redraft.replica.stored_scripts import UPGRADE_ORDER, versioned
from redraft.replica.topology_applier import topology_request
from redraft.server.node_commands.backup import apply_topology_log
from redraft.server.protocol.resp_encoder import OK, Value
from redraft.server.sessions.handler import begin_wait, call_groups, in_task
from redraft.server.sessions.session import Session
from redraft.topology.scripts import StoreNewer
from redraft.topology.state import TOPOLOGY_GROUP


@in_task
def upgrade(connection: Session, args: list[bytes]) -> Value:
    """Reply with OK once the cluster is known to be held, or to have switched."""
    node, action = connection.front.node, args[2].upper()
    if action not in {HOLD, FINISH}:
        raise CommandError(SYNTAX)

    def has_switched() -> bool:
        return node.replicas[TOPOLOGY_GROUP].applier.semantics >= node.semantics_upgrade.newest

    begin_wait(connection)
    apply_topology_log(node)
    if not has_switched():
        _store_order(connection, action)
        apply_topology_log(node)
    if action == HOLD and has_switched():
        raise CommandError(f"ERR There is nothing to hold: the cluster has switched to {__version__}")
    if action == FINISH and not wait_until(has_switched, node.config.capped_request_timeout_ms):
        raise CommandError(f"TIMEOUT {FINISHING}")
    return OK


def _store_order(connection: Session, action: bytes) -> None:
    node = connection.front.node
    if action == FINISH and (awaited := node.semantics_upgrade.awaited_nodes()):
        raise CommandError(
            f"ERR The upgrade can't finish yet: start {listed('node', awaited)} with {__version__}"
        )
    version, _order = versioned(node.script_record(UPGRADE_ORDER))
    order = StoreNewer(UPGRADE_ORDER, version + 1, node.semantics_upgrade.order_for(action))
    if call_groups(connection, [(TOPOLOGY_GROUP, topology_request(order))], write=True) == [CHANGED]:
        raise CommandError("TRYAGAIN Another client has held or finished the upgrade meanwhile")
