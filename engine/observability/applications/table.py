"""The routes about applications. Their handlers are loaded at first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.consistency.attempts import Kind
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import listed
from proto.late import LateName, call_late
from proto.services.applicationwire import (
    APPLICATIONS_PATH,
    PROGRESS_PATH,
    WireApplication,
    WireProgress,
)
from proto.services.survival import SURVIVAL_PATH, Fate

if TYPE_CHECKING:
    import engine.observability.applications.listing
    import engine.observability.applications.progress
    import engine.observability.applications.survival
else:
    engine = LateName("engine")

ROUTES = (
    Route(
        *(
            "GET",
            APPLICATIONS_PATH,
            call_late(engine.observability.applications.listing.list_applications),
        ),
        *("service.list", listed("service")),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "List the stacks and the other services, with their states, requests and backups.",
            query={
                "stack": "Only this stack.",
                "service": "Without `stack`: only the application of the service with this ID.",
            },
            response=list[WireApplication],
        ),
    ),
    Route(
        "GET",
        PROGRESS_PATH,
        call_late(engine.observability.applications.progress.list_progress),
        "service.list",
        listed("service"),
        consistency=Consistency.FRESH,
        doc=Doc(
            "Say of each service of a stack whether it has come far enough, or has failed to.",
            query={
                "stack": "The stack's name.",
                "service": "In place of `stack`: the ID of one service, judged since its change.",
                "until": "`started`, `serving`, or `settled` (default) after the monitoring time.",
                "since": "Crashes and rollbacks from before this time do not count.",
            },
            response=list[WireProgress],
        ),
    ),
    Route(
        "GET",
        SURVIVAL_PATH,
        call_late(engine.observability.applications.survival.list_fates),
        "service.list",
        listed("service"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Say for each node whether an application goes on, fails over or stops if it dies.",
            query={"stack": "The stack's name.", "service": "In place of `stack`: a service's ID."},
            response=list[Fate],
        ),
    ),
)
