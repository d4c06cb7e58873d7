"""Turns the plans, differences and revisions of stacks into lines and rows. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

Change = Mapping[str, Any]

_DONE = {"create": "created", "update": "updated", "remove": "removed"}
_DOING = {"create": "Creating", "update": "Updating", "remove": "Removing"}


def plan_lines(changes: Iterable[Change]) -> Iterator[str]:
    """Yield what a deployment would do."""
    for change in changes:
        subject, action = f"{change['Kind']} {change['Name']}", change["Action"]
        effect = "will be replaced" if change.get("ReplacesTasks") else "will keep running"
        if action == "run":
            yield f"{subject}: the job will run again"
        elif change["Kind"] != "service" or action != "update":
            yield f"{subject}: will be {_DONE[action]}"
        elif change.get("NewContents") and not change.get("Details"):
            yield f"{subject}: will get the new content, its tasks {effect}"
            continue
        else:
            yield f"{subject}: will be updated, its tasks {effect}"
        yield from _detail_lines(change)


def difference_lines(changes: Iterable[Change]) -> Iterator[str]:
    """Yield what has changed since a revision."""
    for change in changes:
        yield f"{change['Kind']} {change['Name']}: {_DONE[change['Action']]}"
        yield from _detail_lines(change)


def _detail_lines(change: Change) -> Iterator[str]:
    yield from (f"  {line}" for line in change.get("Details", ()))
    yield from (f"  {name}: new content" for name in change.get("NewContents", ()))


def applied_lines(
    stack: str, plan: Mapping[str, Any], *, has_unchanged: bool = True
) -> Iterator[str]:
    """Yield what a deployment has done. Like Docker, it may name unchanged services too."""
    if not has_unchanged and not plan["Changes"]:
        yield f"Stack {stack} is up to date"
    actions = {}
    for change in plan["Changes"]:
        if change["Kind"] == "service" and change["Action"] != "remove":
            actions[change["Name"]] = change["Action"]
        else:
            yield f"{_DOING[change['Action']]} {change['Kind']} {change['Name']}"
    for service in plan["Services"]:
        action = actions.pop(service["Name"], "")
        if action == "create":
            yield f"Creating service {service['Name']}"
        elif action == "run" and not has_unchanged:
            yield f"Running service {service['Name']} again"
        elif action or (has_unchanged and not plan["Restores"]):
            yield f"Updating service {service['Name']} (id: {service['ID']})"
    yield from (f"Updating service {name} with new contents" for name in actions)
    if plan["Restores"]:
        yield f"Stack {stack} is rolled back to revision {plan['Restores']}"
