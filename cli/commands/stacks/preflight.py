"""Finds all problems of a deployment at once, before anything is built."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from cli.commands.services.create import registry_headers
from cli.commands.stacks.files import LoadedStack, find_substitutions
from cli.commands.stacks.plan import request_plan
from cli.errors import DaemonError
from cli.files.contentfile import read_content
from cli.parsing.flags import Flags
from cli.program import Console
from proto.errors import InvalidError
from stack.conversion.deployment import check_size, objects_of
from stack.conversion.requests import Body, Conversion
from stack.report import LoadError

if TYPE_CHECKING:
    from stack.builds import ServiceBuild


def list_problems(loaded: LoadedStack, conversion: Conversion) -> list[str]:
    """Return the problems that the files have on any cluster."""
    # A service that could not be read at all is empty, and has been reported.
    unread = tuple(f"service {k}: " for k, v in loaded.manifest["services"].items() if not v)
    problems = list(loaded.problems)
    problems += (f for f in conversion.faults() if not (loaded.problems and f.startswith(unread)))
    return problems


def build_trial(
    flags: Flags,
    stack: str,
    loaded: LoadedStack,
    conversion: Conversion,
    builds: Mapping[str, ServiceBuild],
) -> Body:
    """Return the request for a dry run of the services without faults; raises `InvalidError`."""
    body, specs = objects_of(conversion.drop_faulty(), loaded.variables, read_content)
    specs = loaded.part.narrow(body, specs)
    unbuilt = {loaded.manifest["services"][name]["image"] for name in builds}
    body |= {"ComposeFiles": loaded.texts, "Prune": flags.is_on("prune"), "Services": []}
    for name, spec in specs.items():
        image = loaded.manifest["services"][name.removeprefix(f"{stack}_")]["image"]
        service = {"Spec": spec, "KeepImage": True, "Unbuilt": image in unbuilt}
        if image not in unbuilt:
            service["RegistryAuth"] = registry_headers(flags, image).get("X-Registry-Auth", "")
        body["Services"].append(service)
    if loaded.project:
        body["Project"] = loaded.project
    if substitutions := find_substitutions(loaded):
        body["Substitutions"] = substitutions
    check_size(stack, body)
    return body


def check_before_build(  # noqa: PLR0917 -- those of `deployment_request`, and the builds
    console: Console,
    flags: Flags,
    stack: str,
    loaded: LoadedStack,
    conversion: Conversion,
    builds: Mapping[str, ServiceBuild],
) -> Any:
    """Return the leader's plan for a stack whose images are not built yet.

    Raises:
        LoadError: with the problems of the files, and those that the leader finds in the rest.
    """
    problems = list_problems(loaded, conversion)
    plan = refusal = None
    try:
        body = build_trial(flags, stack, loaded, conversion, builds)
        plan = request_plan(console, flags, stack, body)
    except InvalidError as error:
        problems += error.message.split("\n")
    except DaemonError as error:
        if error.status >= HTTPStatus.INTERNAL_SERVER_ERROR and not problems:
            raise
        first, *lines = error.reason.split("\n  ")
        problems += lines or [first]
        refusal = error
    if problems:
        raise LoadError(list(dict.fromkeys(problems)), loaded.manifest) from refusal
    return plan
