"""`swarm stack follow`, `unfollow`, `redeploy` and `source`."""

from __future__ import annotations

import time
from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.git.deployments import format_notes, print_log
from cli.commands.images.repo import ago
from cli.commands.stacks.objects import checked_name, stack_path
from cli.commands.stacks.stack import ON_FAILURE
from cli.consent import with_consent
from cli.errors import CommandError
from cli.files.contentfile import given_text
from cli.formats.deployment import describe_result
from cli.formats.stack import difference_lines
from cli.output.views import Listing, inspect
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from cli.signin.prompts import secrets_from_stdin
from proto.deployments import gitwire
from proto.deployments.gitwire import DEPLOYED, SOURCES_PATH, UNCHANGED
from proto.deployments.outcomes import DeploymentOutcome
from proto.parsing.units.durations import parse_positive_duration

_COLUMNS = ("Stack", "URL", "Ref", "State", "Commit", "Result")
_SOURCES = Listing({name: name.upper() for name in _COLUMNS}, _COLUMNS)


def _parse_seconds(text: str) -> float:
    return parse_positive_duration(text) / 1e9


_FIELDS = {
    "URL": Flag("git", "url", "Address of the repository, by HTTPS or SSH"),
    "Branch": Flag("branch", "string", "Branch to follow (default: the repository's)"),
    "Tag": Flag("tag", "string", "Tag to follow instead of a branch"),
    "Directory": Flag("directory", "path", "Directory of the stack in the repository"),
    "Files": Flag("compose-file", "strings", "Compose file in that directory", "c", many=True),
    "Compose": Flag("compose", "", "Read the files as Docker Compose does, like swarm up"),
    "IntervalSeconds": Flag(
        "interval", "duration", "Time between polls (default 1m)", parse=_parse_seconds
    ),
    "Account": Flag("account", "string", "Service account that deploys (default: a new one)"),
    "Host": Flag("host", "string", "Host name to route, if the files have no route"),
    "Port": Flag("port", "uint", "Container port for --host (default: as exposed)", parse=unsigned),
    "Service": Flag("service", "string", "Service for --host, if there are several"),
    "OnFailure": ON_FAILURE,
    "ReportStatus": Flag("report-status", "", "Give commits a status at the forge; needs a token"),
    "Previews": Flag("previews", "pattern", "Branches that get previews, such as 'feature/*'"),
    "PreviewAlerts": Flag("preview-alerts", "", "Raise alerts for previews too"),
    "PreviewDomain": Flag("preview-domain", "string", "Domain of previews (default: the host)"),
    "PreviewsMax": Flag("preview-limit", "uint", "Most previews (default 5)", parse=unsigned),
    "PreviewSeconds": Flag(
        "preview-expiry", "duration", "Life after the last push (default 7d)", parse=_parse_seconds
    ),
}
_DETACH = Flag("detach", "", "Exit immediately instead of showing the deployment", "d")
_FORCE = Flag("force", "", "Accept a missing file or variable, a new mode, or an undone rollback")


def _follow(console: Console, flags: Flags, arguments: list[str]) -> None:
    stack = checked_name(arguments[0])
    change = {field: flags[flag.name] for field, flag in _FIELDS.items() if flag.name in flags}
    if flags.is_on("token-stdin"):
        change["Token"] = secrets_from_stdin("token")[0]
    if "known-hosts" in flags:
        change["KnownHosts"] = given_text(flags["known-hosts"])
    keys = {source["DeployKey"] for source in console.engine.get(SOURCES_PATH)}
    source = console.engine.post(stack_path(stack, "follow"), change)
    for warning in source["Warnings"]:
        console.warn(f"warning: {warning}")
    console.line(f"Stack {stack} follows {_describe_ref(source)} of {source['URL']}")
    if source["DeployKey"] not in {"", *keys}:
        console.line("Add this deploy key to the repository, with read access:")
        console.line(source["DeployKey"])
        console.line(f"The next poll then deploys it; or run: swarm stack redeploy {stack}")
    elif not flags.is_on("detach"):
        _await_deployment(console, source)
        if source.get("ReportStatus"):
            source = console.engine.get(stack_path(stack, "follow"))
            if source["ReportError"]:
                console.warn(f"warning: commit status {_describe_reports(source)}")


def _describe_reports(source: Any) -> str:
    if source.get("ReportError"):
        return f"not reported: {source['ReportError']}"
    return "reported" if source.get("ReportStatus") else ""


def _redeploy(console: Console, flags: Flags, arguments: list[str]) -> None:
    query = {"force": "1" if flags.is_on("force") else None}
    source = console.engine.post(stack_path(checked_name(arguments[0]), "redeploy"), query=query)
    if not flags.is_on("detach"):
        _await_deployment(console, source, is_due=True)


def _await_deployment(console: Console, source: Any, *, is_due: bool = False) -> None:
    """Show the deployment that a request has asked for, if it has.

    The leader may have begun it before it has answered the request; it is then no longer pending.
    """
    stack, last = source["Stack"], source["LastDeployment"]
    is_begun = last and (last["Cause"], last["State"]) == (gitwire.FOLLOW, gitwire.RUNNING)
    is_due = is_due or source["Pending"] or is_begun
    while source["Pending"]:
        if source["State"] == "awaiting-takeover":
            raise CommandError("this restored cluster deploys nothing until it has taken over")
        polled = source
        if source["Parent"]:
            polled = console.engine.get(stack_path(source["Parent"], "follow"))
        if polled["Error"] or polled["State"] == "stopped":
            reason = polled["Error"] or f"stack {polled['Stack']} is stopped"
            raise CommandError(f"{reason}\nThe settings are stored, and each poll tries again.")
        time.sleep(common.POLL_SECONDS)
        source = console.engine.get(stack_path(stack, "follow"))
    if is_due and source["LastDeployment"]:
        row = print_log(console, stack, str(source["LastDeployment"]["ID"]))
        has_failed = row.get("Outcome") in {DeploymentOutcome.FAILED, DeploymentOutcome.CANCELLED}
        if has_failed or row["State"] not in {DEPLOYED, UNCHANGED}:
            raise CommandError(f"deployment {row['ID']} of stack {stack}: {describe_result(row)}")


def _unfollow(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def unfollow(stack: str) -> None:
        console.engine.delete(stack_path(checked_name(stack), "follow"))
        console.line(stack)

    common.each(arguments, unfollow)


def _describe_ref(source: Any) -> str:
    if source["Tag"]:
        return f"tag {source['Tag']}"
    return f"branch {source['Branch']}" if source["Branch"] else "the default branch"


def _describe_result(source: Any) -> str:
    last = source["LastDeployment"]
    return "unreachable" if source["Error"] else describe_result(last) if last else ""


def _describe_live(source: Any) -> str:
    """Name what runs, if that is not the commit."""
    revision, commit = source.get("LiveRevision", 0), source.get("LiveCommit", "")
    if revision in {0, source["Revision"]}:
        return ""
    return f"{commit}, revision {revision}" if commit else f"revision {revision}"


def _show(console: Console, flags: Flags, arguments: list[str]) -> None:
    if not arguments:
        rows = [
            {name: source[name] for name in ("Stack", "URL", "State")}
            | {"Ref": source["Tag"] or source["Branch"] or "HEAD", "Commit": source["Commit"][:12]}
            | {"Result": _describe_result(source)}
            for source in console.engine.get(SOURCES_PATH)
        ]
        common.show(console, flags, _SOURCES, rows)
        return
    source = console.engine.get(stack_path(checked_name(arguments[0]), "follow"))
    if "format" in flags:
        console.write(inspect([source], flags.text("format"), {}))
        return
    last, since = source["LastDeployment"], source["FailingSince"]
    fields = {
        "Repository": f"{source['URL']}, {_describe_ref(source)}",
        "Directory": source["Directory"],
        "Meaning": "Docker Compose's" if source.get("Compose") else "",
        "State": source["State"],
        "Error": source["Error"] and f"{source['Error']} (first {ago(console, since)})",
        "Commit": source["Commit"] and f"{source['Commit']}, revision {source['Revision']}",
        "Live": _describe_live(source),
        "On failure": "the stack is rolled back" if source.get("OnFailure") == "rollback" else "",
        "Last deployment": last and f"{last['ID']}, {describe_result(last)}",
        "Commit status": _describe_reports(source),
        "Account": f"{source['Account']}, in collection {source['Collection']}",
        "Deploy key": source["DeployKey"],
        "Host keys": ", ".join(source["HostKeys"]),
        "Webhook": source["WebhookURL"],
        "Webhook secret": source["WebhookSecret"],
        "Preview of": source["Parent"],
        "Previews": source["Previews"],
        "Without preview": ", ".join(source["WaitingBranches"]),
        "Drift": "changed since that commit" if source["HasDrift"] else "none",
    }
    for label, text in fields.items():
        if text:
            console.line(f"{label + ':':17}{text}")
        if text and label == "Last deployment":
            console.write(format_notes(last, "  "))
        for row in source["PreviewStacks"] if label == "Previews" else ():
            address = f", https://{row['Host']}" if row["Host"] else ""
            console.line(f"  {row['Branch']}: stack {row['Stack']}, {row['State']}{address}")
    console.write("".join(f"  {line}\n" for line in difference_lines(source["Drift"])))


FOLLOW = with_collection(
    Spec(
        _follow,
        (
            *_FIELDS.values(),
            Flag("token-stdin", "", "Read TOKEN or USER:TOKEN for HTTPS from STDIN"),
            Flag(
                "known-hosts", "file", "The SSH server's host keys (default: those it shows first)"
            ),
            _DETACH,
        ),
        "[OPTIONS] STACK",
        least=1,
        most=1,
    )
)
UNFOLLOW = Spec(_unfollow, (), "STACK [STACK...]", least=1, most=None)
REDEPLOY = with_consent(Spec(_redeploy, (_DETACH, _FORCE), "[OPTIONS] STACK", least=1, most=1))
SOURCE = Spec(_show, (common.FORMAT,), "[OPTIONS] [STACK]", most=1)
