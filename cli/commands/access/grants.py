"""The commands of `swarm role`, `swarm grant` and `swarm access`."""

from __future__ import annotations

from typing import Any

from cli.commands import common
from cli.commands.access.common import DESCRIPTION, PREFIX, Objects, given, yes_no
from cli.errors import CommandError
from cli.output.views import Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec


def _role_row(role: Any) -> Row:
    return {
        "ID": role["ID"],
        "Name": role["Name"],
        "BuiltIn": yes_no(value=role["IsBuiltIn"]),
        "Actions": str(len(role["Actions"])),
        "Description": role["Description"],
    }


_ROLES = Objects(
    "/roles",
    "ROLE",
    {"Name": "NAME", "BuiltIn": "BUILT IN", "Actions": "ACTIONS", "Description": "DESCRIPTION"},
    _role_row,
)
_GRANT_HEADERS = {
    "ID": "ID",
    "Subject": "SUBJECT",
    "SubjectKind": "KIND",
    "Role": "ROLE",
    "Collection": "COLLECTION",
}
_GRANTS = Objects(
    "/grants",
    "GRANT",
    _GRANT_HEADERS,
    lambda grant: {field: grant[field] for field in _GRANT_HEADERS},
)
_GRANT_FLAGS = (
    Flag("subject", "string", "User, service account, organization or ORG/TEAM"),
    Flag("role", "string", "Role, such as restricted-control"),
    Flag("collection", "path", "Collection, with all below it"),
)


def _actions_flag(name: str, verb: str) -> Flag:
    return Flag(name, "list", f"Actions to {verb}, such as service.logs or service.*", many=True)


def _actions(flags: Flags, name: str) -> list[str]:
    return [word.strip() for text in flags.many(name) for word in text.split(",") if word.strip()]


def _create_role(console: Console, flags: Flags, arguments: list[str]) -> None:
    actions = _actions(flags, "action")
    if "from" in flags:
        actions += console.engine.get(_ROLES.address(flags.text("from")))["Actions"]
    body = {"Name": arguments[0], "Actions": actions, "Description": flags.text("description")}
    _ROLES.create(console, body)


def _update_role(console: Console, flags: Flags, arguments: list[str]) -> None:
    lists = {
        "Actions": _actions(flags, "action-add"),
        "RemoveActions": _actions(flags, "action-rm"),
    }
    body = {member: actions for member, actions in lists.items() if actions}
    _ROLES.update(console, arguments[0], body | given(flags, {"description": "Description"}))


def _list_actions(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    for action in console.engine.get(f"{PREFIX}/actions"):
        console.line(action)


def _create_grant(console: Console, flags: Flags, _arguments: list[str]) -> None:
    if missing := [f"--{flag.name}" for flag in _GRANT_FLAGS if not flags.text(flag.name)]:
        raise CommandError(
            f"a grant needs a subject, a role and a collection: add {' and '.join(missing)}"
        )
    _GRANTS.create(console, {flag.name.capitalize(): flags[flag.name] for flag in _GRANT_FLAGS})


def _check(console: Console, _flags: Flags, arguments: list[str]) -> None:
    user, action, *rest = arguments
    query = {"user": user, "action": action, "object": "".join(rest)}
    decision = console.engine.get(f"{PREFIX}/check", query)
    verdict = "allowed" if decision["IsAllowed"] else "denied"
    has = "has" if decision["IsAllowed"] else "lacks"
    where = ", ".join(decision["Collections"])
    console.line(
        f"{verdict}: {decision['User']} {has} the permission {action} on collection {where}"
    )
    for reason in decision["Reasons"]:
        console.line(f"  {reason}")
    if not decision["IsAllowed"]:
        raise CommandError("")


def _show(path: str) -> Spec:
    def run(console: Console, flags: Flags, _arguments: list[str]) -> None:
        common.inspect_all(console, flags, [PREFIX + path], console.engine.get, {})

    return Spec(run, (common.INSPECT_FORMAT,), "[OPTIONS]")


def _update_settings(console: Console, flags: Flags, _arguments: list[str]) -> None:
    members = {
        "schedule-on-shared": "ScheduleOnShared",
        "schedule-on-managers": "ScheduleOnManagers",
    }
    if not (body := given(flags, members)):
        raise CommandError("nothing to update: specify at least one option, see --help")
    query = {"force": "1"} if flags.is_on("force") else {}
    common.print_warnings(console, console.engine.post(f"{PREFIX}/settings", body, query=query))


ROLE_CREATE = Spec(
    _create_role,
    (DESCRIPTION, _actions_flag("action", "allow"), Flag("from", "string", "Begin with this role")),
    "[OPTIONS] ROLE",
    least=1,
    most=1,
)
ROLE_UPDATE = Spec(
    _update_role,
    (DESCRIPTION, _actions_flag("action-add", "add"), _actions_flag("action-rm", "remove")),
    "[OPTIONS] ROLE",
    least=1,
    most=1,
)
ROLE_LIST, ROLE_INSPECT, ROLE_REMOVE = _ROLES.listing(), _ROLES.inspection(), _ROLES.removal()
ROLE_ACTIONS = Spec(_list_actions)

GRANT_CREATE = Spec(_create_grant, _GRANT_FLAGS, "[OPTIONS]")
GRANT_LIST, GRANT_INSPECT = _GRANTS.listing(*_GRANT_FLAGS), _GRANTS.inspection()
GRANT_REMOVE = _GRANTS.removal()

CHECK = Spec(_check, (), "USER ACTION [OBJECT]", least=2, most=3)
WHOAMI, SETTINGS = _show("/self"), _show("/settings")
SETTINGS_UPDATE = Spec(
    _update_settings,
    (
        common.FORCE_EVICTION,
        Flag("schedule-on-managers", "", "Let all users place workloads on managers"),
        Flag("schedule-on-shared", "", "Let all users place workloads on the nodes in /Shared"),
    ),
    "[OPTIONS]",
)
