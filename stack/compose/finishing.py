"""Completes and checks a manifest with Compose's meaning, once its files are merged. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Mapping
from typing import Any

from proto.errors import InvalidError
from stack.compose.keys import HARMLESS_OPTIONS, list_refusals
from stack.compose.merging import FILE_SOURCES
from stack.compose.networking import find_link_conflicts, find_port_problem
from stack.compose.restarts import list_servers
from stack.compose.sharing import list_lenders, share_volumes
from stack.compose_mode import IS_COMPOSE
from stack.report import Report
from stack.schema.buildkey import is_remote
from stack.schema.dependencies import Mention, Mentions
from stack.schema.used_names import used_names
from stack.schema.values import Spot


def imply_dependencies(name: str, service: dict[str, Any], spot: Spot, mentions: Mentions) -> None:
    """Let a service depend on those in its `links` and `volumes_from`."""
    conditions = dict(service.get("depends_on", {}))
    for other in conditions:
        mentions.setdefault((name, other), Mention(spot.at("extends"), is_required=True))
    linked = [link.partition(":")[0] for link in service.get("links", ())]
    for key, others in (("links", linked), ("volumes_from", list(list_lenders(service)))):
        for other in others:
            conditions[other] = conditions.get(other) or (
                "" if key == "links" else "service_started"
            )
            mentions[name, other] = Mention(spot.at(key), is_required=True)
    service["depends_on"] = conditions


def prefer_build(service: dict[str, Any], exists: Callable[[str], bool]) -> None:
    """Have a service with `build` and `image` built, unless it says to pull or lacks its source."""
    build = service.get("build")
    if not isinstance(build, dict) or "image" not in service:
        return
    context = str(build.get("context", "."))
    dockerfile = posixpath.join(context, str(build.get("dockerfile", "Dockerfile")))
    is_free = service.get("pull_policy", "never") == "never"
    if is_free and (is_remote(context) or "dockerfile_inline" in build or exists(dockerfile)):
        service["pull_policy"] = "build"


def finish_manifest(manifest: dict[str, Any], spots: Mapping[str, Spot], report: Report) -> None:
    """Resolve what services say about each other, and report what a cluster cannot do."""
    services = manifest["services"]
    share_volumes(services, spots)
    problems = [(name, "links", problem) for name, problem in find_link_conflicts(services)]
    for name, service in services.items():
        problems += ((name, key, problem) for key, problem in list_refusals(service))
        if problem := find_port_problem(service, manifest.get("networks", {})):
            problems.append((name, "ports", problem))
    for name, key, problem in problems:
        spots[name].fail(spots[name].at(key).wrong(problem))
    for name in sorted(list_servers(services)):
        spots[name].at("restart").warn(
            "is ignored, since others connect to this service; to leave it stopped after a "
            "failure, set deploy.restart_policy.condition: none"
        )
    for option in HARMLESS_OPTIONS:
        report.ignored.pop(option, None)
    _drop_unused_files(manifest)
    _finish_objects(manifest, report)
    manifest[IS_COMPOSE] = True


def _finish_objects(manifest: dict[str, Any], report: Report) -> None:
    for section in ("networks", "volumes", "secrets", "configs"):
        for name, item in manifest.get(section, {}).items():
            if section in {"secrets", "configs"} and not item.keys() & {"external", *FILE_SOURCES}:
                report.add(InvalidError(f"{section}.{name} has no content: give it a file"))
                item["external"] = True  # Further checks have nothing to read.
            if item.get("external"):
                item.setdefault("name", name)


def _drop_unused_files(manifest: dict[str, Any]) -> None:
    """Leave out unused secrets and configs, whose files need not exist."""
    used = set[tuple[str, str]]()
    for service in manifest["services"].values():
        used.update(used_names(service))
        build = service.get("build")
        uses = build.get("secrets") if isinstance(build, dict) else None
        for use in uses if isinstance(uses, list) else ():
            used.add(("secrets", str(use.get("source") if isinstance(use, dict) else use)))
    for section in manifest.keys() & {"secrets", "configs"}:
        manifest[section] = {k: v for k, v in manifest[section].items() if (section, k) in used}
