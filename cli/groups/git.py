"""The entries of the commands for stack variables, git and templates in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.git.deployments
    import cli.commands.git.env
    import cli.commands.git.follow
    import cli.commands.templates.commands
else:
    cli = LateName("cli")

_LIST = declare_command(cli.commands.git.env.LIST, "List the variables of a stack")
_REMOVE = declare_command(cli.commands.git.env.REMOVE, "Remove variables of a stack")

TABLES: dict[str, dict[str, Entry]] = {
    "stack": {
        "env": Entry("", "stack env", "Manage the variables that are kept with a stack"),
        "follow": declare_command(
            cli.commands.git.follow.FOLLOW, "Deploy each commit of a git branch or tag"
        ),
        "unfollow": declare_command(
            cli.commands.git.follow.UNFOLLOW, "Stop deploying a stack from git"
        ),
        "redeploy": declare_command(
            cli.commands.git.follow.REDEPLOY, "Build and deploy the newest commit again"
        ),
        "source": declare_command(
            cli.commands.git.follow.SOURCE, "Show what stacks follow, with previews and drift"
        ),
        "deployments": declare_command(
            cli.commands.git.deployments.LIST, "List the deployments of a stack's commits"
        ),
    },
    "template": {
        "get": declare_command(
            cli.commands.templates.commands.GET, "Write a template as a project"
        ),
        "search": declare_command(cli.commands.templates.commands.SEARCH, "Search a catalog"),
        "update": declare_command(
            cli.commands.templates.commands.UPDATE, "Merge a template's changes into this project"
        ),
    },
    "stack env": {
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "rm": _REMOVE,
        "remove": _REMOVE._replace(hidden=True),
        "set": declare_command(cli.commands.git.env.SET, "Set variables of a stack"),
        "show": declare_command(cli.commands.git.env.SHOW, "Print a generated variable"),
    },
}
