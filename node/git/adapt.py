"""Changes a commit's manifest for its stack: image names, the route, and a preview's limits. Pure.

These changes are conveniences. What a preview must not have is refused by the leader.
"""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Callable, Iterator
from typing import Any

from proto.deployments.gitwire import CommitJob
from proto.errors import InvalidError
from proto.images.storenames import store_name
from proto.routing.routes import ROUTE_LABEL, route_labels, split_routes
from proto.services.choices import BACKUP_LABEL
from stack.loading.manifest import Manifest
from stack.starter.folder import list_exposed_ports

DEFAULT_PORT = 80
_PREVIEW_OOM_SCORE = 900
"""When a node runs out of memory, the kernel kills builds first, and then previews."""
_ARG = re.compile(r"^[ \t]*ARG[ \t]+(\w+)", re.IGNORECASE | re.MULTILINE)
_INLINE = "    build:\n      context: .\n      dockerfile_inline: |\n"
_HTTP_PORT, _HTTPS_PORT = "80", "443"
_HOST = re.compile(r"[^/:,]*")


def write_compose_file(job: CommitJob, dockerfile: str = "") -> str:
    """Return the file of a repository without one. It gets all variables.

    `dockerfile` is the proposed one, if the repository lacks that too.
    """
    lines = ["services:", "  app:", "    build: ."]
    if dockerfile:
        inline = textwrap.indent(dockerfile.replace("$", "$$"), " " * 8, lambda _line: True)
        lines[-1] = f"{_INLINE}{inline}".removesuffix("\n")
    if names := sorted(job.values | job.secrets if job.origin else job.values):
        lines.append("    environment:")
        lines += (f'      "{name}": "${{{name}}}"' for name in names)
    if job.secrets:
        lines += (f"    secrets: {json.dumps(sorted(job.secrets))}", "secrets:")
        lines += (f'  "{name}": {{environment: "{name}"}}' for name in sorted(job.secrets))
    return "".join(f"{line}\n" for line in lines)


def is_generated_file(text: str) -> bool:
    """Tell whether `write_compose_file` has written a text."""
    text = re.sub(rf"{re.escape(_INLINE)}(?: {{8}}.*\n)*", "    build: .\n", text)
    job = CommitJob(
        stack="",
        collection="",
        socket="",
        values=dict.fromkeys(re.findall(r"\$\{(\w+)\}", text), ""),
        secrets=dict.fromkeys(re.findall(r'\{environment: "(\w+)"\}', text), ""),
    )
    return text == write_compose_file(job)


def has_proposed_dockerfile(text: str) -> bool:
    """Tell whether such a text has a Dockerfile."""
    return _INLINE in text


def pass_variables_to_build(manifest: Manifest, job: CommitJob, dockerfile: str) -> Iterator[str]:
    """Give a lone Dockerfile build arguments and build secrets; yield warnings."""
    for service in manifest["services"].values():
        service["build"] |= {"args": dict.fromkeys(job.values), "secrets": sorted(job.secrets)}
    for name in sorted(job.secrets.keys() & _ARG.findall(dockerfile)):
        yield (
            f"ARG {name} does not get the secret variable, which would stay in the image: use "
            f"RUN --mount=type=secret,id={name},env={name}"
        )


def name_images(manifest: Manifest, job: CommitJob) -> None:
    """Name the built images, apart from those that `swarm stack deploy` may have in the store.

    A preview's images get its own names, whatever the file says.
    """
    services, renamed = manifest["services"], dict[str, str]()
    for name, service in services.items():
        if "build" in service and (job.is_preview or not service.get("image")):
            own = store_name(f"{job.stack}_{name}:git".lower())
            renamed.setdefault(service.get("image", ""), own)
            service["image"] = own
            if job.is_preview:
                service["build"] = {k: v for k, v in service["build"].items() if k != "tags"}
    for service in services.values():
        if "build" not in service and service.get("image") and service["image"] in renamed:
            service["image"] = renamed[service["image"]]


def _get_labels(service: dict[str, Any]) -> dict[str, str]:
    labels: dict[str, str] = service.get("deploy", {}).get("labels") or {}
    return labels


def _set_labels(service: dict[str, Any], labels: dict[str, str]) -> None:
    service["deploy"] = service.get("deploy", {}) | {"labels": labels}


def list_routes(service: dict[str, Any]) -> list[str]:
    """Return the routes of a service, as they are written."""
    texts = route_labels(_get_labels(service)).values()
    return [route for text in texts for route in split_routes(text)]


def _list_front_ends(services: dict[str, Any]) -> Iterator[list[str]]:
    """Yield those that publish port 80, then those with ports that depend on a built service."""
    published = {name: service for name, service in services.items() if service.get("ports")}
    yield [
        name
        for name, service in published.items()
        if any(str(port.get("published")) == _HTTP_PORT for port in service["ports"])
    ]
    yield [
        name
        for name, service in published.items()
        if any("build" in services.get(other, ()) for other in service.get("depends_on", ()))
    ]


def drop_proxy_ports(manifest: Manifest) -> Iterator[str]:
    """Leave the ports 80 and 443 of routed services to the proxy; yield notes."""
    for name, service in manifest["services"].items():
        for port in list(service.get("ports", ())) if list_routes(service) else ():
            if (number := str(port.get("published"))) in {_HTTP_PORT, _HTTPS_PORT}:
                service["ports"].remove(port)
                yield f"service {name}: port {number} is not published: the proxy serves its host"


def add_route(manifest: Manifest, job: CommitJob, read_dockerfile: Callable[[Any], str]) -> None:
    """Route the job's host, unless the files have routes.

    Raises:
        InvalidError: it is not clear to which service.
    """
    services = manifest["services"]
    if not (job.adds_route and job.host):
        return
    if any(route_labels(_get_labels(service)) for service in services.values()):
        return
    groups = (
        list(services),
        *(_list_front_ends(services) if job.origin else ()),
        *([name for name in services if services[name].get(key)] for key in ("build", "ports")),
    )
    name = job.service or next((group[0] for group in groups if len(group) == 1), "")
    if name not in services:
        raise InvalidError(
            f"which service gets the host {job.host}? Name one of {', '.join(services)} with "
            f"--service, or give it the label {ROUTE_LABEL}"
        )
    service = services[name]
    ports = [
        *(port.get("target") for port in service.get("ports", ())),
        *(str(port).partition("/")[0] for port in service.get("expose", ())),
        *list_exposed_ports(read_dockerfile(service["build"]) if "build" in service else ""),
    ]
    if job.origin:  # The proxy speaks plain HTTP with tasks.
        ports.sort(key=lambda port: str(port) == _HTTPS_PORT)
    port = job.port or next(filter(None, ports), DEFAULT_PORT)
    _set_labels(service, _get_labels(service) | {ROUTE_LABEL: f"{job.host}:{port}"})


def _drop_addresses(manifest: Manifest) -> Iterator[str]:
    """Production has these subnets, or will need them when the branch is merged."""
    for name, service in manifest["services"].items():
        for attachment in filter(None, (service.get("networks") or {}).values()):
            for key in ("ipv4_address", "ipv6_address"):
                if address := attachment.pop(key, None):
                    yield f"service {name}: a preview does not get the fixed address {address}"
    for name, network in manifest.get("networks", {}).items():
        if configs := network.get("ipam", {}).pop("config", None):
            if any(":" in config.get("subnet", "") for config in configs):
                network["enable_ipv6"] = True
            yield f"network {name}: a preview gets its subnet from the cluster's pool"


def adapt_preview(manifest: Manifest, job: CommitJob) -> Iterator[str]:
    """Drop ports, subnets and backups, and replace production's host; yield notes."""
    main, *others = job.production_hosts or ("",)
    for name, service in manifest["services"].items():
        service["oom_score_adj"] = max(service.get("oom_score_adj") or 0, _PREVIEW_OOM_SCORE)
        if service.pop("ports", None):
            yield f"service {name}: a preview publishes no ports"
        if job.origin:  # The leader passes it on to the anonymous volumes that it names.
            _set_labels(service, _get_labels(service) | {BACKUP_LABEL: "false"})
        labels = dict(_get_labels(service))
        for label, text in route_labels(labels).items():
            routes = []
            for route in split_routes(text):
                written = _HOST.findall(route)[0]
                host = written.lower().removesuffix(".")
                if host == main and job.host:
                    routes.append(job.host + route.removeprefix(written))
                elif host in others:
                    yield f"service {name}: a preview does not route {host}"
                else:
                    routes.append(route)
            labels[label] = " ".join(routes)
            _set_labels(service, labels)
    yield from _drop_addresses(manifest)
    for volume in manifest.get("volumes", {}).values():
        if not volume.get("external"):
            volume["labels"] = (volume.get("labels") or {}) | {BACKUP_LABEL: "false"}
