"""Starts the stand-in of a daemon that restarts; see README.md."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Self

import structlog

from engine.nodes.forwarding.access import STAND_IN_PATH
from node.stored.identity import Identity
from pki.identity import MANAGER_ROLE, Credentials, full_name
from proto.errors import reason_of
from proto.ids import TaskID
from proto.objects.absence import RESTART_SECONDS
from proto.parsing.address import api_port_address, split_port
from proto.sessions.managers import ManagerPeer
from proto.world import external
lazy from node.standin import program

log: structlog.stdlib.BoundLogger = structlog.stdlib.get_logger()

_LAST_SECONDS = 5.0
"""The managers count the time to register on top of `RESTART_SECONDS`."""


@external
def _start_program() -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-I", "-S", program.__file__],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        start_new_session=True,
    )


class StandIn:
    """The process, which ends at once if it has got no orders by the end of the `with` block."""

    def __init__(self) -> None:
        """Start the process. Without it, the tasks leave the load balancers during the restart."""
        self._process: subprocess.Popen[bytes] | None = None
        try:
            self._process = _start_program()
        except (OSError, ImportError) as error:  # Swarm may have been uninstalled.
            log.warning("stand_in_not_started", error=reason_of(error))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()

    def begin(
        self,
        identity: Identity,
        credentials: Credentials,
        managers: Sequence[ManagerPeer],
        pids: Mapping[TaskID, int],
    ) -> None:
        """Send the process its orders; `pids` has the main process of each running task."""
        if self._process is None or self._process.stdin is None or not managers:
            return
        orders = {
            "seconds": RESTART_SECONDS + _LAST_SECONDS,
            "path": f"{STAND_IN_PATH}?id={identity.node_id}",
            "roots": credentials.roots_pem.decode(),
            "certificate": credentials.certificate_pem.decode(),
            "key": credentials.key_pem.decode(),
            "managers": [_manager(peer, identity) for peer in managers],
            "tasks": {task: (pid, program.started_at(pid)) for task, pid in pids.items() if pid},
        }
        try:
            self._process.stdin.write(json.dumps(orders).encode())
        except OSError as error:
            log.warning("stand_in_not_started", error=reason_of(error))


def _manager(peer: ManagerPeer, identity: Identity) -> dict[str, str | int]:
    host, port = split_port(api_port_address(peer.address), "address")
    name = full_name(peer.node_id, MANAGER_ROLE, identity.cluster_id)
    return {"host": host, "port": port, "name": name if peer.node_id else MANAGER_ROLE}
