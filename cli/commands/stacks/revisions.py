"""`swarm stack history`, `diff` and `rollback`."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.commands.stacks.objects import checked_name, stack_path
from cli.commands.stacks.plan import report_plan, send_plan
from cli.commands.stacks.stack import DEPLOYING, WITH_REGISTRY_AUTH
from cli.connection.transport import quoted
from cli.consent import with_consent
from cli.errors import CommandError
from cli.formats.stack import difference_lines
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec


def _revisions(console: Console, stack: str) -> list[Any]:
    """Return the revisions of a stack, the newest first; there is at least one."""
    revisions: list[Any] = console.engine.get(stack_path(checked_name(stack), "revisions"))
    if not revisions:
        raise CommandError(
            f"stack {stack} has no revisions: it does not exist, or was not deployed by "
            "`swarm stack deploy` yet"
        )
    return revisions


def _history(console: Console, flags: Flags, arguments: list[str]) -> None:
    from cli.formats.history import STACK_VIEW, revision_rows  # noqa: PLC0415 -- only here

    stack = arguments[0]
    revisions = _revisions(console, stack)
    if "files" not in flags:
        common.show(console, flags, STACK_VIEW, revision_rows(revisions, console.now))
        return
    number = flags.text("files")
    files = console.engine.get(stack_path(stack, f"revisions/{quoted(number)}"))["ComposeFiles"]
    if not files:
        raise CommandError(f"revision {number} of stack {stack} has no compose files")
    texts = {
        name: "".join(f"{line}\n" for line in text.splitlines()) for name, text in files.items()
    }
    console.write("---\n".join(f"# {name}\n{text}" for name, text in texts.items()))


def _diff(console: Console, _flags: Flags, arguments: list[str]) -> None:
    stack, *revision = arguments
    _revisions(console, stack)
    found = console.engine.get(stack_path(stack, "diff"), {"revision": next(iter(revision), None)})
    if found["Changes"]:
        console.line(f"Changes since revision {found['Revision']}:")
    console.write("".join(f"{line}\n" for line in difference_lines(found["Changes"])))


def _rollback(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack, *given = arguments
    _revisions(console, stack)
    revision, auths = next(iter(given), None), {}
    if flags.is_on("with-registry-auth"):
        from cli.commands.services.create import registry_headers  # noqa: PLC0415 -- only here

        # The number is fixed here, so that the credentials are for the revision that is restored.
        revision = revision or str(console.engine.get(stack_path(stack, "diff"))["Revision"])
        found = console.engine.get(stack_path(stack, f"revisions/{quoted(revision)}"))
        for spec in found["Services"]:
            image = spec["TaskTemplate"]["ContainerSpec"]["Image"]
            auths[spec["Name"]] = registry_headers(flags, image)["X-Registry-Auth"]
    restore = None
    if flags.is_on("volumes"):
        from cli.commands.replication.following import StackRestore  # noqa: PLC0415 -- only here

        restore = StackRestore(console, stack)
    path = stack_path(stack, "rollback")
    plan = send_plan(console, flags, path, {"RegistryAuths": auths}, revision)
    if restore is not None and not flags.is_on("dry-run") and not flags.get("detach", False):
        restore.follow()
    report_plan(console, flags, stack, plan)


HISTORY = Spec(
    _history,
    (
        Flag("files", "revision", "Print the compose files of a revision"),
        common.FORMAT,
        common.QUIET_IDS._replace(help="Only display revision numbers"),
    ),
    "[OPTIONS] STACK",
    least=1,
    most=1,
)
DIFF = Spec(_diff, (), "STACK [REVISION]", least=1, most=2)
_VOLUMES = Flag("volumes", "", "Also return replicated volumes to their data of that revision")
ROLLBACK = with_consent(
    Spec(
        _rollback,
        (*DEPLOYING, _VOLUMES, WITH_REGISTRY_AUTH),
        "[OPTIONS] STACK [REVISION]",
        least=1,
        most=2,
    )
)
