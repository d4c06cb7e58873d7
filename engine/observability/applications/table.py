"""The route that lists applications. Its handler is loaded at first use."""

from __future__ import annotations

from typing import TYPE_CHECKING

from engine.consistency.attempts import Kind
from engine.gate.route import Consistency, Doc, Place, Route
from engine.gate.targets import listed
from proto.late import LateName, call_late
from proto.services.applicationwire import APPLICATIONS_PATH, WireApplication

if TYPE_CHECKING:
    import engine.observability.applications.listing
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
)
