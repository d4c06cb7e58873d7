"""The command `swarm adopt`, which reads the objects of a Docker Swarm and makes them here."""

from __future__ import annotations

import contextlib
import sys
from pathlib import Path

from cli.commands import common
from cli.commands.services.create import registry_headers
from cli.connection.contexts import endpoint_in
from cli.connection.endpoint import endpoint_of
from cli.connection.transport import Engine, quoted
from cli.errors import CommandError, DaemonError
from cli.files.contentfile import read_content
from cli.output.tables import layout
from cli.parsing.flags import Flag, Flags
from cli.plans.adoption import (
    KINDS,
    Adoption,
    Inventory,
    Json,
    Kind,
    by_name,
    file_references,
    plan_adoption,
    without_dependents,
    without_missing,
)
from cli.program import Console, Spec
from proto.text import system_reason


def _inventory(engine: Engine) -> dict[Kind, list[Json]]:
    return {
        kind: engine.get(f"/{kind}s", {"status": "true" if kind == "service" else None}) or []
        for kind in KINDS
    }


def _read_docker(source: str, own_id: str) -> Inventory:
    is_address = ":" in source or "/" in source
    address = endpoint_of(source) if is_address else endpoint_in(source)
    # Without a version in the path an engine answers in its own, whichever that is.
    docker = Engine(address._replace(prefers_docker=True), is_versioned=False)
    with contextlib.closing(docker):
        try:
            is_own = docker.get("/swarm")["ID"] == own_id
            found = _inventory(docker)
            # Services name `host` and `bridge` by IDs that no list has.
            targets = {
                one["Target"]
                for service in found["service"]
                for one in service["Spec"]["TaskTemplate"].get("Networks")
                or service["Spec"].get("Networks")
                or ()
            }
            for target in sorted(targets - {one["Id"] for one in found["network"]}):
                network = docker.get(f"/networks/{quoted(target)}")
                found["network"].append({**network, "Scope": "local"})
        except (CommandError, DaemonError) as error:
            raise CommandError(
                f"cannot read a swarm from {source}, which must be a manager of the Docker Swarm: "
                f"{error.message}"
            ) from error
    if is_own:
        raise CommandError(
            f"{source} is the destination swarm: select the destination with -H or --context"
        )
    return found


def _contents(directory: str, there: Inventory) -> dict[str, bytes]:
    """Read the files that have the names of secrets."""
    wanted = by_name("secret", there)
    try:
        paths = Path(directory).iterdir() if directory else ()
        return {path.name: read_content(str(path)) for path in paths if path.name in wanted}
    except OSError as error:
        raise CommandError(f"open {error.filename or directory}: {system_reason(error)}") from error


def _headers(flags: Flags, step: Adoption) -> dict[str, str]:
    if step.kind != "service":
        return {}
    return registry_headers(flags, step.body["TaskTemplate"]["ContainerSpec"]["Image"])


def _checked(engine: Engine, flags: Flags, plan: list[Adoption]) -> list[Adoption]:
    """Leave behind what the daemon would refuse, so that the plan says so before it is agreed."""

    def check(step: Adoption) -> Adoption:
        if step.action == "make" and step.kind in {"network", "service"}:
            try:
                engine.post(f"/checks/v1/{step.kind}", step.body, headers=_headers(flags, step))
            except DaemonError as error:
                return Adoption(step.kind, step.name, "cannot", (error.reason,))
        return step

    return without_dependents(list(map(check, plan)))


def _make(console: Console, flags: Flags, step: Adoption) -> None:
    engine = console.engine
    if step.kind == "node":
        node = engine.get(f"/nodes/{step.body['ID']}")
        spec = {**node["Spec"], "Labels": step.body["Labels"] | (node["Spec"].get("Labels") or {})}
        version = {"version": str(node["Version"]["Index"])}
        engine.post(f"/nodes/{node['ID']}/update", spec, query=version)
        return
    if step.kind == "service":
        for kind, one in file_references(step.body):
            name = quoted(one[f"{kind.title()}Name"])
            one[f"{kind.title()}ID"] = engine.get(f"/{kind}s/{name}")["ID"]
    answer = engine.post(f"/{step.kind}s/create", step.body, headers=_headers(flags, step))
    common.print_warnings(console, answer)


def _carry_out(console: Console, flags: Flags, steps: list[Adoption]) -> int:
    """Make all that can be made; return how many objects were refused."""
    refused: set[tuple[Kind, str]] = set()
    for planned in steps:
        step = without_missing(planned, refused)
        reason = "; ".join(step.notes)
        if step.action == "make":
            try:
                _make(console, flags, step)
            except DaemonError as error:
                reason = error.reason
            else:
                console.line(
                    f"{'Labelled' if step.kind == 'node' else 'Made'} {step.kind} {step.name}"
                )
                continue
        console.warn(f"{step.kind} {step.name} was not created: {reason}")
        refused.add((step.kind, step.name))
    return len(refused)


def _adopt(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if not flags.text("from"):
        raise CommandError(
            "specify a manager of the Docker Swarm: --from unix:///var/run/docker.sock"
        )
    there = _read_docker(flags.text("from"), console.engine.get("/swarm")["ID"])
    contents = _contents(flags.text("secrets"), there)
    plan = plan_adoption(there, _inventory(console.engine), contents, runs_jobs=flags.is_on("jobs"))
    plan = _checked(console.engine, flags, plan)
    rows = [(one.action, one.kind, one.name, "; ".join(one.notes)) for one in plan]
    console.write(layout([("PLAN", "KIND", "NAME", "NOTES"), *rows]))
    console.line("\nImages, volume data and registry credentials are not copied.")
    if flags.is_on("dry-run"):
        return
    steps = [one for one in plan if one.action == "make"]
    if steps and not flags.is_on("yes"):
        console.write("The services will run in both swarms. Continue? [y/N] ")
        console.flush()
        if sys.stdin.readline().strip().lower() not in {"y", "yes"}:
            raise CommandError("adopt has been cancelled")
        # The daemon closes a connection that is idle for long.
        console.close()
    left = sum(one.action == "cannot" for one in plan) + _carry_out(console, flags, steps)
    if left:
        raise CommandError(
            f"{left} of {len(plan)} objects were not migrated: fix the problems above and run the "
            "command again"
        )


ADOPT = Spec(
    _adopt,
    (
        Flag("dry-run", "", "Only print the plan"),
        Flag("from", "host", "Address or context of a manager of the Docker Swarm"),
        Flag("jobs", "", "Also migrate jobs, which runs them again"),
        Flag("secrets", "dir", "Directory with the secret data, one file named after each secret"),
        Flag("with-registry-auth", "", "Send registry authentication details to Swarm agents"),
        Flag("yes", "", "Do not prompt for confirmation", "y"),
    ),
    "[OPTIONS]",
)
