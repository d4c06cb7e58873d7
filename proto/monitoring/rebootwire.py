"""The JSON of the API's routes for reboots of nodes. Pure."""

from __future__ import annotations

import msgspec

PLAN_PATH = "/reboots/v1/plan"
RUN_PATH = "/reboots/v1/run"


class _Wire(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    pass


class WireRebootOutage(_Wire, frozen=True, kw_only=True):
    """Something that a node's reboot interrupts. A request accepts it by its `Subject`."""

    subject: str
    message: str


class WireRebootNode(_Wire, frozen=True, kw_only=True):
    """A node of a plan. `Reason` is why it needs a reboot, or why it is skipped."""

    id: str = msgspec.field(name="ID")
    name: str
    reason: str = ""
    outages: tuple[WireRebootOutage, ...] = ()


class WireRebootPlan(_Wire, frozen=True, kw_only=True):
    """The nodes in their order, and those that cannot be rebooted."""

    nodes: tuple[WireRebootNode, ...]
    skipped: tuple[WireRebootNode, ...]


class RebootRequest(_Wire, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The nodes to reboot, and the subjects of all outages of their plan."""

    nodes: tuple[str, ...] = ()
    accepted: tuple[str, ...] = ()


class WireRebootRun(_Wire, frozen=True, kw_only=True):
    """The last run: `running`, `completed`, `failed`, `cancelled`, or "" if there was none.

    The first of the nodes that are `Left` is at the `Step` `check`, `leave`, `reboot` or `return`.
    `Message` is what it waits for, or why it has failed. `IsCancelled` ends the run after it.
    """

    state: str = ""
    started_at: str = ""
    done: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    step: str = ""
    message: str = ""
    is_cancelled: bool = False
