"""The entries of the commands for access control in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, Spec, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.access.collections
    import cli.commands.access.grants
    import cli.commands.access.subjects
    import cli.commands.signin.factors
else:
    cli = LateName("cli")


ACCESS_GROUPS = {
    "access": Entry("", "access", "Explain and configure access control"),
    "collection": Entry("", "collection", "Manage collections and their quotas"),
    "grant": Entry("", "grant", "Manage grants"),
    "org": Entry("", "org", "Manage organizations"),
    "role": Entry("", "role", "Manage roles"),
    "service-account": Entry("", "service-account", "Manage service accounts"),
    "team": Entry("", "team", "Manage teams"),
    "user": Entry("", "user", "Manage users"),
}


def _table(
    noun: str, *, create: Spec, inspect: Spec, ls: Spec, rm: Spec, update: Spec | None = None
) -> dict[str, Entry]:
    article = "an" if noun.startswith("o") else "a"
    listing = declare_command(ls, f"List {noun}s")
    return {
        "create": declare_command(create, f"Create {article} {noun}"),
        "inspect": declare_command(inspect, f"Display detailed information on {noun}s"),
        "ls": listing,
        "list": listing._replace(hidden=True),
        "rm": declare_command(rm, f"Remove one or more {noun}s"),
        **({"update": declare_command(update, f"Update {article} {noun}")} if update else {}),
    }


def _members(add: Spec, remove: Spec) -> dict[str, Entry]:
    return {
        "add": declare_command(add, "Add users or service accounts as members"),
        "remove": declare_command(remove, "Remove members"),
    }


ACCESS_TABLES = {
    "user": {
        **_table(
            "user",
            create=cli.commands.access.subjects.USER_CREATE,
            inspect=cli.commands.access.subjects.USER_INSPECT,
            ls=cli.commands.access.subjects.USER_LIST,
            rm=cli.commands.access.subjects.USER_REMOVE,
            update=cli.commands.access.subjects.USER_UPDATE,
        ),
        "passwd": declare_command(cli.commands.signin.factors.PASSWD, "Change your own password"),
    },
    "service-account": _table(
        "service account",
        create=cli.commands.access.subjects.ACCOUNT_CREATE,
        inspect=cli.commands.access.subjects.ACCOUNT_INSPECT,
        ls=cli.commands.access.subjects.ACCOUNT_LIST,
        rm=cli.commands.access.subjects.ACCOUNT_REMOVE,
        update=cli.commands.access.subjects.ACCOUNT_UPDATE,
    ),
    "org": {
        **_table(
            "organization",
            create=cli.commands.access.subjects.ORG_CREATE,
            inspect=cli.commands.access.subjects.ORG_INSPECT,
            ls=cli.commands.access.subjects.ORG_LIST,
            rm=cli.commands.access.subjects.ORG_REMOVE,
            update=cli.commands.access.subjects.ORG_UPDATE,
        ),
        **_members(cli.commands.access.subjects.ORG_ADD, cli.commands.access.subjects.ORG_DROP),
    },
    "team": {
        **_table(
            "team",
            create=cli.commands.access.subjects.TEAM_CREATE,
            inspect=cli.commands.access.subjects.TEAM_INSPECT,
            ls=cli.commands.access.subjects.TEAM_LIST,
            rm=cli.commands.access.subjects.TEAM_REMOVE,
            update=cli.commands.access.subjects.TEAM_UPDATE,
        ),
        **_members(cli.commands.access.subjects.TEAM_ADD, cli.commands.access.subjects.TEAM_DROP),
    },
    "collection": {
        **_table(
            "collection",
            create=cli.commands.access.collections.CREATE,
            inspect=cli.commands.access.collections.INSPECT,
            ls=cli.commands.access.collections.LIST,
            rm=cli.commands.access.collections.REMOVE,
            update=cli.commands.access.collections.UPDATE,
        ),
        "use": declare_command(
            cli.commands.access.collections.USE,
            "Set your default collection; without one, reset it",
        ),
    },
    "role": {
        **_table(
            "role",
            create=cli.commands.access.grants.ROLE_CREATE,
            inspect=cli.commands.access.grants.ROLE_INSPECT,
            ls=cli.commands.access.grants.ROLE_LIST,
            rm=cli.commands.access.grants.ROLE_REMOVE,
            update=cli.commands.access.grants.ROLE_UPDATE,
        ),
        "actions": declare_command(
            cli.commands.access.grants.ROLE_ACTIONS, "List the actions that a role can have"
        ),
    },
    "grant": _table(
        "grant",
        create=cli.commands.access.grants.GRANT_CREATE,
        inspect=cli.commands.access.grants.GRANT_INSPECT,
        ls=cli.commands.access.grants.GRANT_LIST,
        rm=cli.commands.access.grants.GRANT_REMOVE,
    ),
    "access": {
        "check": declare_command(
            cli.commands.access.grants.CHECK, "Explain whether a user has an action on an object"
        ),
        "inspect": declare_command(
            cli.commands.access.grants.SETTINGS, "Display the settings of access control"
        ),
        "update": declare_command(
            cli.commands.access.grants.SETTINGS_UPDATE, "Update the settings of access control"
        ),
        "whoami": declare_command(
            cli.commands.access.grants.WHOAMI, "Display your account and default collection"
        ),
    },
}
