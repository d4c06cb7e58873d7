"""Warns about services that rely on Traefik where the proxy has its ports. Pure."""

from __future__ import annotations

from manager.proxy.table import proxy_settings
from manager.store import View
from proto.objects import ServiceSpec
from proto.routing.routes import ROUTE_LABEL, route_labels

_WEB_PORTS = frozenset((80, 443))


def relies_on_traefik(spec: ServiceSpec) -> bool:
    """Tell whether a service has an HTTP router of Traefik, and no route."""
    both = (*spec.task.container.labels.items(), *spec.labels.items())
    labels = {key.lower(): value.lower() for key, value in both}
    if route_labels(spec.labels) or labels.get("traefik.enable") == "false":
        return False
    return any(key.startswith(("traefik.http.routers.", "traefik.frontend.")) for key in labels)


def traefik_warnings(view: View, spec: ServiceSpec) -> list[str]:
    """Return a warning if the proxy will answer 404 for the hosts in a service's Traefik labels."""
    settings = proxy_settings(view) if relies_on_traefik(spec) else None
    ports = sorted(_WEB_PORTS & {settings.http_port, settings.https_port}) if settings else []
    if not ports:
        return []
    warning = (
        f"service {spec.name} has Traefik's labels, but the built-in proxy holds port "
        f"{' and '.join(map(str, ports))} and ignores them: add a {ROUTE_LABEL} label, which "
        "`swarm route convert -c FILE` prints"
    )
    return [warning]
