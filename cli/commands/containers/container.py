"""The commands of `swarm container`: standalone containers, also on other nodes.

They have the common options only. Docker's client has all of them, for the node that it asks.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.nodeflag import ALL_NODES, listed, with_node
from cli.connection.transport import quoted
from cli.errors import DaemonError
from cli.output.logstream import FrameReader
from cli.parsing import values
from cli.parsing.flags import Flag, Flags, signed
from cli.parsing.keyvalues import as_mapping, label
from cli.program import Console, Spec
from gotext.units import human_size, parse_nano_cpus
from proto.errors import InvalidError
from proto.parsing.units.sizes import parse_bytes
from proto.text import whole_number
from stack.schema.ports import Port, parse_short, split_host

_CONTAINERS = "[OPTIONS] CONTAINER [CONTAINER...]"


def _on(flags: Flags, name: str) -> str | None:
    return "1" if flags.is_on(name) else None


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    from cli.formats.container import EVERYWHERE, VIEW, container_rows  # noqa: PLC0415 -- only here

    has_task_filter = any(name == "is-task" for name, _ in flags.many("filter"))
    standalone = {} if has_task_filter else {"is-task": ["false"]}
    query = {"all": _on(flags, "all"), "filters": common.filters_of(flags, **standalone)}
    found = listed(console, "/containers/json", query)
    nodes = common.node_names(console) if flags.is_on(ALL_NODES.name) else None
    rows = container_rows(found, nodes, is_whole=flags.is_on("no-trunc"))
    common.show(console, flags, VIEW if nodes is None else EVERYWHERE, rows)


def _inspect(console: Console, flags: Flags, arguments: list[str]) -> None:
    def fetch(name: str) -> Any:
        return console.engine.get(f"/containers/{quoted(name)}/json")

    common.inspect_all(console, flags, arguments, fetch, {})


def _restart_policy(text: str) -> dict[str, object]:
    name, has_count, count = text.partition(":")
    if has_count and whole_number(count) is None:
        raise InvalidError("the number of restarts must be a whole number, as in on-failure:3")
    return {"Name": name, "MaximumRetryCount": int(count or 0)}


def _ports(text: str) -> list[Port]:
    address, ports = split_host(text)
    return [port._replace(address=address) for port in parse_short(ports)]


def _request(flags: Flags, image: str, command: list[str]) -> dict[str, Any]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in (port for ports in flags.many("publish") for port in ports):
        binding = {"HostIp": port.address, "HostPort": str(port.published or "")}
        bindings.setdefault(f"{port.target}/{port.protocol}", []).append(binding)
    files = [variable for path in flags.many("env-file") for variable in values.read_env_file(path)]
    volumes = flags.many("volume")
    return {
        "Image": image,
        "Cmd": command or None,
        "Entrypoint": [flags["entrypoint"]] if "entrypoint" in flags else None,
        "Env": values.merged_environment(files, flags.many("env")),
        "Labels": as_mapping(flags.many("label")),
        "User": flags.text("user"),
        "WorkingDir": flags.text("workdir"),
        "ExposedPorts": {port: {} for port in bindings},
        "Volumes": {target: {} for target in volumes if ":" not in target},
        "HostConfig": {
            "AutoRemove": flags.is_on("rm"),
            "Binds": [volume for volume in volumes if ":" in volume],
            "Init": flags.is_on("init") or None,
            "Memory": flags.get("memory", 0),
            "NanoCpus": flags.get("cpus", 0),
            "NetworkMode": flags.text("network") or "default",
            "PortBindings": bindings,
            "RestartPolicy": flags.get("restart", {"Name": "no"}),
        },
    }


def _created(console: Console, flags: Flags, arguments: list[str]) -> str:
    """Create a container, after pulling its image if the node lacks it; return its ID."""
    from cli.commands.images.image import pull_missing  # noqa: PLC0415 -- only here

    image, *command = arguments
    body, query = _request(flags, image, command), {"name": flags.text("name") or None}
    try:
        answer = console.engine.post("/containers/create", body, query=query)
    except DaemonError as error:
        if not error.is_not_found or "No such image" not in error.message:
            raise
        console.warn(f"Unable to find image '{image}' on the node")
        pull_missing(console, image)
        answer = console.engine.post("/containers/create", body, query=query)
    common.print_warnings(console, answer)
    return str(answer["Id"])


def _create(console: Console, flags: Flags, arguments: list[str]) -> None:
    console.line(_created(console, flags, arguments))


def _run(console: Console, flags: Flags, arguments: list[str]) -> None:
    container_id = _created(console, flags, arguments)
    console.line(container_id)
    console.engine.post(f"/containers/{container_id}/start")


def _change(verb: str, console: Console, flags: Flags, arguments: list[str]) -> None:
    def change(name: str) -> None:
        console.engine.post(f"/containers/{quoted(name)}/{verb}", query={"t": flags.get("timeout")})
        console.line(name)

    common.each(arguments, change)


def _remove(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = {"force": _on(flags, "force"), "v": _on(flags, "volumes")}

    def remove(name: str) -> None:
        console.engine.delete(f"/containers/{quoted(name)}", query)
        console.line(name)

    if flags.is_on("volumes"):
        from cli.commands.volumetrash import report_anonymous  # noqa: PLC0415 -- only here

        common.each(arguments, report_anonymous(console, remove))
    else:
        common.each(arguments, remove)


def _prune(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if not flags.is_on("force"):
        common.confirm(console, "all stopped standalone containers", "container prune")
    answer = console.engine.call("POST", "/containers/prune", {"filters": common.filters_of(flags)})
    if deleted := answer.get("ContainersDeleted"):
        console.line("\n".join(["Deleted Containers:", *deleted, ""]))
    console.line(f"Total reclaimed space: {human_size(answer.get('SpaceReclaimed', 0))}")


def _logs(console: Console, flags: Flags, arguments: list[str]) -> None:
    path = f"/containers/{quoted(arguments[0])}"
    has_terminal = console.engine.get(f"{path}/json")["Config"]["Tty"]
    query = {name: _on(flags, name) for name in ("follow", "timestamps")}
    more = {"stdout": "1", "stderr": "1", "tail": flags.text("tail") or None}
    reader = FrameReader()
    for data in console.engine.stream("GET", f"{path}/logs", {**query, **more}):
        for is_error, message in [(False, data)] if has_terminal else reader.feed(data):
            output = sys.stderr.buffer if is_error else sys.stdout.buffer
            output.write(message)
            output.flush()


_CREATE_FLAGS = (
    Flag("cpus", "decimal", "Number of CPUs", "", parse_nano_cpus),
    Flag("entrypoint", "string", "Overwrite the default ENTRYPOINT of the image"),
    Flag("env", "list", "Set environment variables", "e", values.environment, many=True),
    Flag("env-file", "list", "Read in a file of environment variables", many=True),
    Flag("init", "", "Run an init that forwards signals and reaps processes"),
    Flag("label", "list", "Set metadata on the container", "l", label, many=True),
    Flag("memory", "bytes", "Memory limit", "m", parse_bytes),
    Flag("name", "string", "Assign a name to the container"),
    Flag("network", "string", "Connect the container to a network"),
    Flag("publish", "list", "Publish a port on the node", "p", _ports, many=True),
    Flag("restart", "string", 'Restart policy (default "no")', "", _restart_policy),
    Flag("rm", "", "Remove the container when it exits"),
    Flag("user", "string", 'Username or UID (format: "<name|uid>[:<group|gid>]")', "u"),
    Flag("volume", "list", "Mount a volume, or a path of the node", "v", many=True),
    Flag("workdir", "string", "Working directory inside the container", "w"),
)
_NEW = Spec(
    _create, _CREATE_FLAGS, "[OPTIONS] IMAGE [COMMAND] [ARG...]", 1, None, interspersed=False
)
_DETACH = Flag("detach", "", "Run in the background, as it always does", "d")
_TIMEOUT = Flag("timeout", "int", "Seconds to wait before killing the container", "t", signed)

CREATE = with_node(with_collection(_NEW))
RUN = with_node(with_collection(_NEW._replace(run=_run, flags=(*_CREATE_FLAGS, _DETACH))))
LIST = with_node(
    Spec(
        _list,
        (
            Flag("all", "", "Show all containers (default shows just running)", "a"),
            *(ALL_NODES, common.FILTER, common.FORMAT, common.NO_TRUNC, common.QUIET_IDS),
        ),
        "[OPTIONS]",
    )
)
INSPECT = with_node(Spec(_inspect, (common.INSPECT_FORMAT,), _CONTAINERS, least=1, most=None))
START = with_node(Spec(partial(_change, "start"), (), _CONTAINERS, least=1, most=None))
STOP = with_node(Spec(partial(_change, "stop"), (_TIMEOUT,), _CONTAINERS, least=1, most=None))
RESTART = with_node(Spec(partial(_change, "restart"), (_TIMEOUT,), _CONTAINERS, least=1, most=None))
REMOVE = with_node(
    Spec(
        _remove,
        (
            Flag("force", "", "Force the removal of a running container", "f"),
            Flag("volumes", "", "Remove the container's anonymous volumes", "v"),
        ),
        _CONTAINERS,
        least=1,
        most=None,
    )
)
PRUNE = with_node(
    Spec(
        _prune,
        (
            common.FILTER._replace(short=""),
            Flag("force", "", "Do not prompt for confirmation", "f"),
        ),
        "[OPTIONS]",
    )
)
LOGS = with_node(
    Spec(
        _logs,
        (
            Flag("follow", "", "Follow log output", "f"),
            Flag("tail", "string", 'Number of lines to show from the end (default "all")', "n"),
            Flag("timestamps", "", "Show timestamps", "t"),
        ),
        "[OPTIONS] CONTAINER",
        least=1,
        most=1,
    )
)
