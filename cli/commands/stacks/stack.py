"""The commands of `swarm stack`. Those that read compose files are loaded when they run.

Reading takes 80 ms to load, which neither `stack ls` nor the completion of a name can afford.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from http import HTTPStatus
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common, habits
from cli.commands.common import ENV_FILE, WAIT_TIMEOUT
from cli.commands.stacks.objects import checked_name, remove_one, stack_filter
from cli.connection.transport import filters, quoted
from cli.consent import with_consent
from cli.errors import CommandError, DaemonError
from cli.parsing.flags import Flag, Flags, boolean, unsigned
from cli.program import Console, Spec
from proto.deployments.outcomes import OnFailure
from proto.errors import InvalidError, SwarmError
from proto.parsing.names import NAMESPACE_LABEL

_NOT_FOLLOWED = frozenset({HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND})


_PULLS = {"always": True, "missing": False, "never": False, "policy": False}


class _EmptyStackError(CommandError):
    """A stack has no objects of a kind."""


def _deploy(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.commands.stacks.deploy import deploy  # noqa: PLC0415 -- see the top

    _take_pull(flags, arguments)
    deploy(console, flags, checked_name(arguments[0]) if arguments else "")


def _take_pull(flags: Flags, arguments: list[str]) -> None:
    if flags.get("pull") is True and arguments[:1] and arguments[0] in _PULLS:
        flags["pull"] = _PULLS[arguments.pop(0)]  # Compose's flag takes a word.
    if not flags.get("pull", True):
        del flags["pull"]


def _parse_scale(text: str) -> tuple[str, int]:
    name, has_count, count = text.partition("=")
    if not has_count:
        raise InvalidError("use SERVICE=NUMBER")
    return name, unsigned(count)


def _parse_pull(text: str) -> bool:
    return _PULLS[text] if text in _PULLS else boolean(text)


def _parse_on_failure(text: str) -> str:
    if text not in {OnFailure.REVERT, OnFailure.ROLLBACK}:
        raise InvalidError("use revert or rollback")
    return text


def _up(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.commands.stacks.deploy import deploy  # noqa: PLC0415 -- see the top
    from cli.plans.partial import Selection  # noqa: PLC0415 -- the same

    _take_pull(flags, arguments)
    files = [*flags.many("compose-file"), *flags.many("file")]
    chosen = {"compose": True, "compose-file": files, "detach": flags.is_on("detach")}
    chosen["prune"] = flags.is_on("prune") or flags.is_on("remove-orphans")
    if not flags.has_any("prune", "remove-orphans"):
        console.engine.common_query = {**console.engine.common_query, "removeOrphans": "1"}
    chosen |= {"on-failure": flags.get("on-failure", OnFailure.REVERT), "may-start": True}
    selection = Selection(
        names=arguments,
        has_dependencies=not flags.is_on("no-deps"),
        keeps_running=flags.is_on("no-recreate"),
        starts=not flags.is_on("no-start"),
        replicas=dict(flags.many("scale")),
    )
    stack = checked_name(flags["project-name"]) if "project-name" in flags else ""
    deploy(console, Flags({**flags, **chosen}), stack, selection)


def _config(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.commands.stacks.files import config  # noqa: PLC0415 -- see the top

    config(console, flags)


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.output.views import Listing  # noqa: PLC0415 -- only here

    query = {"filters": filters({"label": [NAMESPACE_LABEL]})}
    counts: dict[str, int] = {}
    for service in console.engine.get("/services", query):
        name = service["Spec"]["Labels"][NAMESPACE_LABEL]
        counts[name] = counts.get(name, 0) + 1
    if flags.is_on("quiet") and flags.text("format") in {"", "table"}:
        console.write("".join(f"{name}\n" for name in sorted(counts)))
        return
    view = Listing(
        {"Name": "NAME", "Services": "SERVICES"}, ("Name", "Services"), (("name", "Name"),)
    )
    rows = [{"Name": name, "Services": str(counts[name])} for name in sorted(counts)]
    common.show(console, flags, view, rows)


def _found(console: Console, path: str, stack: str, flags: Flags) -> list[Any]:
    labels = [f"{NAMESPACE_LABEL}={checked_name(stack)}"]
    labels += [value for key, value in flags.many("filter") if key == "label"]
    others = Flags({"filter": [pair for pair in flags.many("filter") if pair[0] != "label"]})
    query = {"status": "true"} if path == "/services" else {}
    wanted = common.filters_of(others, label=labels)
    found: list[Any] = console.engine.get(path, {**query, "filters": wanted})
    if not found:
        raise _EmptyStackError(f"nothing found in stack: {stack}")
    return found


def _services(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.service import VIEW, service_rows  # noqa: PLC0415 -- only here

    try:
        rows = service_rows(_found(console, "/services", arguments[0], flags))
    except _EmptyStackError as error:
        console.warn(error.message)  # As in Docker's client, this is a failure of `ps` alone.
        return
    common.show(console, flags, VIEW, rows)


def _tasks(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.task import VIEW, task_rows  # noqa: PLC0415 -- only here

    tasks = _found(console, "/tasks", arguments[0], flags)
    resolve, form = not flags.is_on("no-resolve"), flags.text("format")
    rows = task_rows(
        tasks,
        common.service_names(console, resolve=resolve),
        common.node_names(console, resolve=resolve and (bool(form) or not flags.is_on("quiet"))),
        now=console.now,
        truncate=not flags.is_on("no-trunc"),
        is_table=form.startswith("table") or not form,
    )
    common.show(console, flags, VIEW, rows)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    def remove(stack: str) -> None:
        query = stack_filter(checked_name(stack))
        was_followed = _unfollow(console, stack)
        nouns = ("service", "secret", "config", "network")
        answers = {noun: console.engine.ask(f"/{noun}s", query) for noun in nouns}
        found = {noun: answer() for noun, answer in answers.items()}
        if not any(found.values()) and not was_followed:
            raise CommandError(f"nothing found in stack: {stack}")
        remove_objects(console, stack, found)
        if flags.is_on("wait") or not flags.get("detach", True):
            common.await_end(console, stack_filter(stack), f"its containers of {stack}")

    common.each(arguments, remove)


def remove_objects(console: Console, stack: str, found: Mapping[str, list[Any]]) -> None:
    """Remove objects of a stack, given their JSON by kind."""
    *waiting, last = _order_removal(stack, found["service"])
    for services in waiting:
        _remove_objects(console, {"service": services})
    _remove_objects(console, {**found, "service": last})


def _order_removal(stack: str, services: list[Any]) -> Iterator[list[Any]]:
    """Yield the services in rounds. A version that waits for a migration would start without it."""
    from proto.services.dependencies import Condition, dependencies_of  # noqa: PLC0415 -- only here

    while True:
        names = {
            full
            for service in services
            for name, condition in dependencies_of(service["Spec"].get("Labels") or {}).items()
            for full in (name, f"{stack}_{name}")
            if condition is Condition.COMPLETED
        }
        awaited = [service for service in services if _name_of(service) in names]
        if len(awaited) in {0, len(services)}:
            break
        yield [service for service in services if _name_of(service) not in names]
        services = awaited
    yield services


def _remove_objects(console: Console, found: Mapping[str, list[Any]]) -> None:
    errors: list[SwarmError] = []
    for noun, objects in found.items():
        for row in sorted(objects, key=_name_of):
            try:
                remove_one(console, noun, _name_of(row), row.get("ID") or row["Id"])
            except SwarmError as error:
                errors.append(error)
    if errors:
        raise CommandError("\n".join(error.message for error in errors))


def is_followed(console: Console, stack: str) -> bool:
    """Tell whether a stack follows git, as far as the user may know."""
    try:
        console.engine.get(f"/stacks/v1/{quoted(stack)}/follow")
    except DaemonError as error:
        if error.status not in _NOT_FOLLOWED:
            raise
        return False
    return True


def _unfollow(console: Console, stack: str) -> bool:
    """Stop following git, if a stack does. Without the right to, its last service ends that."""
    if not is_followed(console, stack):
        return False
    try:
        console.engine.delete(f"/stacks/v1/{quoted(stack)}/follow")
    except DaemonError as error:
        if error.status not in _NOT_FOLLOWED:
            raise
        return False
    console.line(f"Stack {stack} no longer follows its repository")
    return True


def _name_of(one: Mapping[str, Any]) -> str:
    return str(one.get("Name") or one["Spec"]["Name"])


_FILES = Flag(
    "compose-file",
    "strings",
    'Path to a Compose file, or "-" to read from stdin (default compose.yaml)',
    "c",
    many=True,
)
_PROFILE = Flag("profile", "strings", "Enable the services of a profile", many=True)
DEPLOYING = (
    Flag("detach", "", "Exit immediately instead of waiting for the outcome", "d"),
    Flag("dry-run", "", "Show what would change; exit with status 2 if there are changes"),
    Flag("quiet", "", "Suppress progress output", "q"),
    Flag("wait", "", "Wait for the outcome of the deployment (default)"),
)
"""The flags that a deployment and a rollback share."""
WITH_REGISTRY_AUTH = Flag(
    "with-registry-auth", "", "Send registry authentication details to Swarm agents"
)
ON_FAILURE = Flag(
    "on-failure",
    "string",
    'What a failed rollout takes back: "revert" its service (default), "rollback" the stack',
    parse=_parse_on_failure,
)
_COMPOSE = Flag("compose", "", "Read the files as Docker Compose does, like swarm up")
_FROM_FILES = (
    _FILES,
    ENV_FILE,
    _PROFILE,
    Flag("build", "", "Also build the services that have both build and image"),
    Flag("images-from", "string", "Build nothing, and use the images that this stack runs"),
    Flag("watch", "", "Build and deploy again whenever a source file changes", "w"),
    Flag(
        "pull", "", "Also give services with data the newest image of their tag", parse=_parse_pull
    ),
    Flag("prune", "", "Prune services that are no longer referenced"),
    Flag("resolve-image", "string", 'Resolve digests: "always", "changed" or "never"'),
    Flag("yes", "", "Ask no questions, not even before replacing another project's stack", "y"),
    WITH_REGISTRY_AUTH,
)
DEPLOY = with_collection(
    with_consent(Spec(_deploy, (*_FROM_FILES, *DEPLOYING, _COMPOSE), "[OPTIONS] [STACK]", most=1))
)
UP = with_collection(
    with_consent(
        Spec(
            _up,
            (
                *_FROM_FILES,
                *DEPLOYING[1:],
                Flag("detach", "", "Wait only until the new tasks have started", "d"),
                Flag("file", "strings", "Same as --compose-file", "f", many=True),
                Flag("no-build", "", "Refuse to deploy if an image has to be built"),
                Flag("no-deps", "", "Leave out the services that the named ones depend on"),
                Flag("no-recreate", "", "Leave the services that have tasks as they are"),
                Flag("no-start", "", "Deploy new and stopped services as stopped"),
                Flag("route", "string", "Without a compose file: the HOST[:PORT] to serve"),
                Flag("scale", "list", "Set replicas, as SERVICE=N", "", _parse_scale, many=True),
                WAIT_TIMEOUT,
                ON_FAILURE,
                Flag("remove-orphans", "", "Same as --prune"),
                Flag("project-name", "string", "Name of the stack", "p"),
            ),
            "[OPTIONS] [STACK | SERVICE...]",
            most=None,
            habits=habits.UP,
        )
    )
)
CONFIG = Spec(
    _config,
    (
        _FILES,
        ENV_FILE,
        _PROFILE,
        _COMPOSE,
        Flag("skip-interpolation", "", "Print the merged files without interpolating variables"),
    ),
    "[OPTIONS]",
)
LIST = Spec(_list, (common.FORMAT, Flag("quiet", "", "Only display stack names", "q")), "[OPTIONS]")
SERVICES = Spec(
    _services,
    (common.FILTER, common.FORMAT, common.QUIET_IDS),
    "[OPTIONS] STACK",
    least=1,
    most=1,
)
TASKS = Spec(_tasks, common.TASKS, "[OPTIONS] STACK", least=1, most=1)
REMOVE = Spec(
    _remove,
    (
        Flag("detach", "", "Do not wait for the containers to stop (default true)", "d"),
        Flag("wait", "", "Wait until all containers have stopped; same as --detach=false"),
    ),
    "[OPTIONS] STACK [STACK...]",
    least=1,
    most=None,
)
