"""Tries this node's real nftables rules and container runtime, for `init`, `join` and `doctor`.

The host's programs may be upgraded at any time, so no result is kept.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial
from itertools import chain

from node.install.requirements import mesh_problem
from overlay.instance import Instance
from overlay.kernel.netns import in_new_thread, uncancelled
from overlay.kernel.tables import Table
from overlay.preflight.required import RuleTrial, from_text, list_required, try_rules
from proto.errors import RuntimeFailedError
from proto.monitoring.checks import Check
from resolver.sockets import PORT, redirect_queries
from worker.network.reach.policy import Scope

_RULES_REMEDY = (
    "Upgrade Swarm if the error is one of syntax. Otherwise install nftables, and boot your "
    "distribution's standard kernel."
)
_RUNTIME_REMEDY = "Install a version that works. To use another runtime, restart swarmd."


class HostTrial:
    """The trials of one daemon.

    Args:
        instance: the daemon's.
        try_runtime: creates and removes a container; raises `RuntimeFailedError` if it cannot.
    """

    def __init__(self, instance: Instance, try_runtime: Callable[[], Awaitable[object]]) -> None:
        """Try nothing yet."""
        self._instance = instance
        self._try_runtime = try_runtime
        # The trial's container has a fixed name.
        self._lock = asyncio.Lock()

    async def require(self) -> None:
        """Refuse a host on which no service could work.

        Raises:
            RuntimeFailedError: with the program's own error and its version.
        """
        if failures := await self._find_failures(()):
            raise RuntimeFailedError(f"{failures[0].what} {failures[0].remedy}")

    async def check(self) -> list[Check]:
        """Return the same as failures, and a warning for each feature whose rules fail."""
        return await self._find_failures(list_optional_rules(self._instance))

    async def _find_failures(self, optional: Iterable[RuleTrial]) -> list[Check]:
        rules, runtime = await asyncio.gather(
            in_new_thread(lambda: _check_rules(self._instance, optional)), self._check_runtime()
        )
        return [*runtime, *rules]

    async def _check_runtime(self) -> list[Check]:
        async with self._lock:
            try:
                await uncancelled(self._try_runtime())
            except RuntimeFailedError as error:
                what = f"This node {error.message.rstrip('.')}."
                return [Check("node", "failure", what, _RUNTIME_REMEDY)]
        return []


def _check_rules(instance: Instance, optional: Iterable[RuleTrial]) -> list[Check]:
    required = list_required_rules(instance)
    try:
        failures = try_rules(instance, chain(required, optional))
    except RuntimeFailedError as error:
        return [Check("firewall", "failure", f"nftables fails: {error.message}.", _RULES_REMEDY)]
    needed = {trial.purpose for trial in required}
    return [
        Check("firewall", "failure" if purpose in needed else "warning", f"{what}.", _RULES_REMEDY)
        for purpose, what in failures.items()
    ]


def list_required_rules(instance: Instance) -> list[RuleTrial]:
    """Return the rules that every node needs. This blocks."""
    rules = list_required(instance, has_mesh=mesh_problem() is None)
    return [*rules, RuleTrial("service discovery", lambda nft: redirect_queries(nft, PORT))]


def list_optional_rules(instance: Instance) -> Iterator[RuleTrial]:
    """Yield the rules of the features that a node can do without."""
    from overlay.preflight.optional import list_optional  # noqa: PLC0415 -- only for `doctor`
    from proto.networking.reach import ReachPolicy  # noqa: PLC0415 -- the same
    from worker.network.isolation import format_rules  # noqa: PLC0415 -- the same
    from worker.network.reach.rules import format_chains  # noqa: PLC0415 -- the same
    from worker.replication.fences import format_fence  # noqa: PLC0415 -- the same

    yield from list_optional(instance)
    yield from_text("trial restores", format_rules(["10.0.1.2/24"]))
    yield from_text("replicated volumes", format_fence(60.0, 2e9))
    policy = ReachPolicy(
        allowed={"/": ("nodes:22", "192.0.2.0/24")},
        addresses=("192.0.2.1", "192.0.2.3"),
        ports=(("tcp", 80, 80), ("tcp", 100, 199)),
        programs=(("192.0.2.1", "tcp", 80), ("192.0.2.3", "tcp", 80)),
    )
    name, links = instance.reach_table, {"sw0": Scope("/"), "sw1": Scope("/a")}
    for family, chains in zip(("inet", "bridge"), format_chains(name, links, policy), strict=True):
        yield RuleTrial(
            "the containers of users", partial(Table(family, name).write, chains=chains)
        )
