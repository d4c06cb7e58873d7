"""Resolves `volumes_from`. Pure.

Mounts with a source are copied here. The leader adds anonymous volumes, since it names them.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from typing import Any

from stack.schema.dependencies import Services, in_order
from stack.schema.values import Spot


def list_lenders(service: Mapping[str, Any]) -> dict[str, bool]:
    """Return the services in `volumes_from`, each with whether its mounts become read-only."""
    items = (item.partition(":") for item in service.get("volumes_from", ()))
    return {name: mode == "ro" for name, _, mode in items}


def share_volumes(services: Services, spots: Mapping[str, Spot]) -> None:
    """Copy mounts to the services that ask for them; `volumes_from` gains indirect lenders."""
    for name in in_order(services):
        service, spot = services[name], spots[name].at("volumes_from")
        mounts, lenders = [], dict[str, bool]()
        for other, is_read_only in list_lenders(service).items():
            if other not in service.get("depends_on", ()):
                continue  # It is missing or part of a cycle, which has been reported.
            lender = services[other]
            if lender.get("deploy", {}).get("replicas", 1) > 1:
                remedy = "mount a top-level volume in both services"
                spot.fail(spot.wrong(f"refers to {other}, which has several replicas: {remedy}"))
            mode = {"read_only": True} if is_read_only else {}
            mounts += [mount | mode for mount in lender.get("volumes", ()) if "source" in mount]
            lenders |= {key: ro or is_read_only for key, ro in list_lenders(lender).items()}
            lenders[other] = is_read_only
            spot.add_values(len(mounts) + len(lenders))
        service.pop("volumes_from", None)
        if lenders:
            service["volumes_from"] = [f"{key}:ro" if ro else key for key, ro in lenders.items()]
        if mounts:
            mounts += service.get("volumes", ())
            by_target = {posixpath.normpath(mount.get("target", "")): mount for mount in mounts}
            service["volumes"] = list(by_target.values())
