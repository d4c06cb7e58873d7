"""The commands of `swarm user`, `service-account`, `org` and `team`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from cli.commands import common
from cli.commands.access.common import DESCRIPTION, Objects, given, yes_no
from cli.errors import DaemonError
from cli.output.views import Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import secrets_from_stdin

_ACCOUNT_MEMBERS = {
    "admin": "IsAdmin",
    "default-collection": "DefaultCollection",
    "description": "Description",
    "disabled": "IsDisabled",
}
_GROUP_MEMBERS = {
    "description": "Description",
    "group-add": "AddExternalGroups",
    "group-rm": "RemoveExternalGroups",
}
_ACCOUNT_FLAGS = (
    DESCRIPTION,
    Flag("default-collection", "path", "Collection for new objects that name none"),
    Flag("disabled", "", "Reject all requests of the account; --disabled=false enables it again"),
)
_USER_FLAGS = (
    *_ACCOUNT_FLAGS,
    Flag("admin", "", "Make the user an administrator; --admin=false takes that back"),
    Flag("password-stdin", "", "Read the password from standard input"),
)
_GROUP_ADD = Flag(
    "group-add", "list", "Add the users of an identity provider's group (PROVIDER:GROUP)", many=True
)
_GROUP_RM = Flag("group-rm", "list", "Remove a mapping that --group-add has added", many=True)


def _account_row(account: Any) -> Row:
    return {
        "ID": account["ID"],
        "Name": account["Name"],
        "Admin": yes_no(value=account["IsAdmin"]),
        "Status": "Disabled" if account["IsDisabled"] else "Active",
        "Provider": account["Provider"],
        "Groups": ", ".join(account["Groups"]),
        "Description": account["Description"],
    }


def _group_row(group: Any) -> Row:
    return {
        "ID": group["ID"],
        "Name": group["Name"],
        "Members": str(len(group["Members"])),
        "Description": group["Description"],
    }


def _headers(*fields: str) -> dict[str, str]:
    return {field: field.upper() for field in fields}


_USERS = Objects(
    "/users", "USER", _headers("ID", "Name", "Admin", "Status", "Provider", "Groups"), _account_row
)
_ACCOUNTS = Objects(
    "/service-accounts", "ACCOUNT", _headers("ID", "Name", "Status", "Description"), _account_row
)
_ORGS = Objects("/orgs", "ORG", _headers("ID", "Name", "Members", "Description"), _group_row)
_TEAMS = _ORGS._replace(path="/teams", operand="TEAM")


def _account_body(flags: Flags) -> dict[str, Any]:
    body = given(flags, _ACCOUNT_MEMBERS)
    if flags.is_on("password-stdin"):
        body["Password"] = secrets_from_stdin("password")[0]
    return body


def _writers(objects: Objects, flags: tuple[Flag, ...], *more: Flag) -> tuple[Spec, Spec]:
    """Declare `create` and `update`; only the second has the flags `more`."""

    def body_of(found: Flags) -> dict[str, Any]:
        return _account_body(found) | given(found, _GROUP_MEMBERS)

    def create(console: Console, found: Flags, arguments: list[str]) -> None:
        objects.create(console, {"Name": arguments[0], **body_of(found)})

    def update(console: Console, found: Flags, arguments: list[str]) -> None:
        body = body_of(found)
        with contextlib.ExitStack() as stack:
            if body.get("IsDisabled"):
                stack.enter_context(_warning_of_channels(console, objects, arguments[0]))
            objects.update(console, arguments[0], body)

    usage = f"[OPTIONS] {objects.operand}"
    return Spec(create, flags, usage, 1, 1), Spec(update, (*flags, *more), usage, 1, 1)


def _membership(objects: Objects, member: str) -> Spec:
    def run(console: Console, _flags: Flags, arguments: list[str]) -> None:
        group, *accounts = arguments
        console.engine.post(f"{objects.address(group)}/update", {member: accounts})
        for account in accounts:
            console.line(account)

    return Spec(run, (), f"{objects.operand} USER [USER...]", least=2, most=None)


def _declare_removal(objects: Objects) -> Spec:
    """Declare `rm` for accounts."""

    def run(console: Console, _flags: Flags, arguments: list[str]) -> None:
        def remove(reference: str) -> None:
            with _warning_of_channels(console, objects, reference):
                console.engine.delete(objects.address(reference))
                console.line(reference)

        common.each(arguments, remove)

    return objects.removal()._replace(run=run)


@contextlib.contextmanager
def _warning_of_channels(console: Console, objects: Objects, reference: str) -> Iterator[None]:
    """Name the channels of an account that the block removes or disables; a team may need them."""
    channels = _list_channels(console)
    name = console.engine.get(objects.address(reference))["Name"] if channels else ""
    yield
    if names := ", ".join(row["Name"] for row in channels if row["Author"] == name):
        console.warn(
            f"warning: the channels that {name} has added get no more alerts: {names}; remove "
            "them, and add again those that are needed"
        )


def _list_channels(console: Console) -> list[Any]:
    from proto.monitoring.alertwire import CHANNELS_PATH  # noqa: PLC0415 -- it loads msgspec

    try:
        return list(console.engine.get(CHANNELS_PATH))
    except DaemonError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return []  # A narrowed token may not see them.


USER_CREATE, USER_UPDATE = _writers(_USERS, _USER_FLAGS)
USER_LIST, USER_INSPECT = _USERS.listing(), _USERS.inspection()
USER_REMOVE = _declare_removal(_USERS)

ACCOUNT_CREATE, ACCOUNT_UPDATE = _writers(_ACCOUNTS, _ACCOUNT_FLAGS)
ACCOUNT_LIST, ACCOUNT_INSPECT = _ACCOUNTS.listing(), _ACCOUNTS.inspection()
ACCOUNT_REMOVE = _declare_removal(_ACCOUNTS)

ORG_CREATE, ORG_UPDATE = _writers(_ORGS, (DESCRIPTION, _GROUP_ADD), _GROUP_RM)
ORG_LIST, ORG_INSPECT, ORG_REMOVE = _ORGS.listing(), _ORGS.inspection(), _ORGS.removal()
ORG_ADD, ORG_DROP = _membership(_ORGS, "AddMembers"), _membership(_ORGS, "RemoveMembers")

TEAM_CREATE, TEAM_UPDATE = _writers(_TEAMS, (DESCRIPTION, _GROUP_ADD), _GROUP_RM)
TEAM_LIST, TEAM_INSPECT, TEAM_REMOVE = _TEAMS.listing(), _TEAMS.inspection(), _TEAMS.removal()
TEAM_ADD, TEAM_DROP = _membership(_TEAMS, "AddMembers"), _membership(_TEAMS, "RemoveMembers")
