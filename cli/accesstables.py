"""The entries of the commands for access control in the table of `cli.main`."""

from __future__ import annotations

from cli.program import Entry

_SUBJECTS = "commands.access.subjects"
_COLLECTIONS = "commands.access.collections"
_GRANTS = "commands.access.grants"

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


def _table(module: str, prefix: str, noun: str, *, has_update: bool = True) -> dict[str, Entry]:
    article = "an" if noun.startswith("o") else "a"
    listing = Entry(module, f"{prefix}LIST", f"List {noun}s")
    update = Entry(module, f"{prefix}UPDATE", f"Update {article} {noun}")
    return {
        "create": Entry(module, f"{prefix}CREATE", f"Create {article} {noun}"),
        "inspect": Entry(module, f"{prefix}INSPECT", f"Display detailed information on {noun}s"),
        "ls": listing,
        "list": listing._replace(hidden=True),
        "rm": Entry(module, f"{prefix}REMOVE", f"Remove one or more {noun}s"),
        **({"update": update} if has_update else {}),
    }


def _with_members(prefix: str, noun: str) -> dict[str, Entry]:
    return {
        **_table(_SUBJECTS, prefix, noun),
        "add": Entry(_SUBJECTS, f"{prefix}ADD", "Add users or service accounts as members"),
        "remove": Entry(_SUBJECTS, f"{prefix}DROP", "Remove members"),
    }


ACCESS_TABLES = {
    "user": {
        **_table(_SUBJECTS, "USER_", "user"),
        "passwd": Entry("commands.factors", "PASSWD", "Change your own password"),
    },
    "service-account": _table(_SUBJECTS, "ACCOUNT_", "service account"),
    "org": _with_members("ORG_", "organization"),
    "team": _with_members("TEAM_", "team"),
    "collection": {
        **_table(_COLLECTIONS, "", "collection"),
        "use": Entry(_COLLECTIONS, "USE", "Set your default collection; without one, reset it"),
    },
    "role": {
        **_table(_GRANTS, "ROLE_", "role"),
        "actions": Entry(_GRANTS, "ROLE_ACTIONS", "List the actions that a role can have"),
    },
    "grant": _table(_GRANTS, "GRANT_", "grant", has_update=False),
    "access": {
        "check": Entry(_GRANTS, "CHECK", "Explain whether a user has an action on an object"),
        "inspect": Entry(_GRANTS, "SETTINGS", "Display the settings of access control"),
        "update": Entry(_GRANTS, "SETTINGS_UPDATE", "Update the settings of access control"),
        "whoami": Entry(_GRANTS, "WHOAMI", "Display your account and default collection"),
    },
}
