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
from proto.volumes.replication.wire import STACK_PLAN_PATH, WireStackPlan

if TYPE_CHECKING:
    import engine.observability.applications.listing
    import engine.observability.applications.progress
    import engine.observability.applications.replicating
    import engine.routes.services.survival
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
        call_late(engine.routes.services.survival.list_fates),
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
    Route(
        "GET",
        STACK_PLAN_PATH,
        call_late(engine.observability.applications.replicating.plan_stack),
        "service.list",
        listed("service"),
        place=Place.LEADER,
        retry=Kind.READ,
        consistency=Consistency.STRICT,
        doc=Doc(
            "Plan the conversions and changes of volumes after which a stack can fail over.",
            query={
                "stack": "The stack's name.",
                "maxLoss": "The option `max-loss` of its volumes; 30s for those without one.",
                "size": "VOLUME=SIZE, in place of the proposed size. It may be repeated.",
            },
            response=WireStackPlan,
        ),
    ),
)
