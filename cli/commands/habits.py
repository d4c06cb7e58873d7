"""Compose's flags that have no work to do here, or that get an error with what to do instead."""

from __future__ import annotations

from cli.parsing.flags import Flag

NO_CLIENTS = "a command of swarm run gets no clients; reach a task with swarm port-forward"
_NO_ATTACH = "swarm up does not stay attached; follow the output with swarm logs -f"
_NO_ABORT = "swarm up does not stay attached; for a command's exit code, use swarm run"
_RECREATE = (
    "swarm up replaces the tasks whose image, variables or mounted files have changed, and "
    "swarm restart replaces any"
)
_IN_FILE = "set it in the compose file, if need be for a service of its own with a profile"


def _declare(text: str, refusal: str = "") -> tuple[Flag, ...]:
    """Read flags such as `name`, `name=` with a value, and `n/name` with a short form."""
    words = (word.rpartition("/") for word in text.split())
    return tuple(
        Flag(name.rstrip("="), "string" * name.endswith("="), "", short, refusal=refusal)
        for short, _, name in words
    )


_ALL = (
    *_declare("all-resources ansi= compatibility parallel= progress="),
    *_declare("project-directory=", "paths refer to the first compose file, so move it there"),
)
_DEPLOYED = (*_ALL, *_declare("profile="))
"""For the commands on deployed services, which include those of all profiles."""
_CHANGING = (*_DEPLOYED, *_declare("dry-run", "swarm ps lists the services that this acts on"))
UP = (
    *_ALL,
    *_declare("menu no-attach= no-color no-log-prefix quiet-build quiet-pull timestamps"),
    *_declare("attach= attach-dependencies", _NO_ATTACH),
    *_declare("abort-on-container-exit abort-on-container-failure exit-code-from=", _NO_ABORT),
    *_declare("always-recreate-deps force-recreate", _RECREATE),
    *_declare("V/renew-anon-volumes", "to start with empty ones, run swarm down -v SERVICE first"),
    *_declare("t/timeout=", "a task always gets its stop_grace_period, so set that"),
)
DOWN = (*_DEPLOYED, *_declare("rmi=", "nodes remove unused images; see swarm image rm --help"))
RUN = (
    *_DEPLOYED,
    *_declare("q/quiet quiet-build quiet-pull rm"),
    *_declare("publish= P/service-ports use-aliases", NO_CLIENTS),
    *_declare("cap-add= cap-drop= l/label=", _IN_FILE),
    *_declare("name=", "its job is named after the service; see swarm service ls"),
    *_declare("dry-run pull= remove-orphans", "run swarm up with this flag first"),
    *_declare(
        "d/detach",
        "the command ends with its client; for one that goes on, create a job with swarm "
        "service create --mode replicated-job",
    ),
    *_declare(
        "v/volume=",
        "the command runs on a node, with the service's mounts; pass a file as its input",
    ),
)
READING = (*_DEPLOYED, *_declare("dry-run"))
PS = (*READING, *_declare("a/all no-trunc orphans"))
LOGS = (*READING, *_declare("no-color"))
EXEC = STOP = _CHANGING
RESTART = (*_CHANGING, *_declare("no-deps"))
START = (*_CHANGING, *_declare("wait"))
