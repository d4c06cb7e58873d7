"""Sets a service's routes from flags, and describes routes, in the Engine's JSON. Pure."""

from __future__ import annotations

from typing import Any

from cli.parsing.flags import Flags


def apply_routes(spec: dict[str, Any], flags: Flags) -> None:
    """Change the labels as `--route`, `--route-add` and `--route-rm` say.

    Raises:
        InvalidError: a route is invalid, or the service lacks one that is to be removed.
    """
    if flags.has_any("route", "route-add", "route-rm"):
        from proto.routing.routes import with_routes  # noqa: PLC0415 -- `swarm` has to start fast

        added = (*flags.many("route"), *flags.many("route-add"))
        spec["Labels"] = with_routes(spec.get("Labels") or {}, added, flags.many("route-rm"))


def has_routes(spec: Any) -> bool:
    """Tell whether a service's spec may have routes, so that it is worth asking for them."""
    return any(name.startswith("swarm.route") for name in spec.get("Labels") or ())


def traffic_texts(route: Any) -> tuple[str, str, str]:
    """Return a route's requests per second, share of errors and mean latency."""
    traffic = route["Traffic"]
    if not traffic["RequestsPerSecond"]:
        return "0.0", "-", "-"
    return (
        f"{traffic['RequestsPerSecond']:.1f}",
        f"{traffic['ErrorRatio']:.1%}",
        f"{traffic['LatencySeconds'] * 1000:.0f} ms",
    )
