"""The entries of the commands for repositories in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.images.repo
    import cli.commands.images.repo_webhook
else:
    cli = LateName("cli")


TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"repo": Entry("", "repo", "Manage the repositories of the built-in registry")},
    "repo": {
        "create": declare_command(cli.commands.images.repo.CREATE, "Create a repository"),
        "deliveries": declare_command(
            cli.commands.images.repo_webhook.DELIVERIES,
            "List pending and failed webhook calls and service updates",
        ),
        "inspect": declare_command(
            cli.commands.images.repo.INSPECT, "Display detailed information on repositories"
        ),
        "ls": declare_command(cli.commands.images.repo.LIST, "List repositories"),
        "list": declare_command(cli.commands.images.repo.LIST, "List repositories", hidden=True),
        "rm": declare_command(cli.commands.images.repo.REMOVE, "Remove one or more repositories"),
        "remove": declare_command(
            cli.commands.images.repo.REMOVE, "Remove one or more repositories", hidden=True
        ),
        "rmi": declare_command(
            cli.commands.images.repo.DELETE, "Delete tags or manifests from repositories"
        ),
        "tags": declare_command(cli.commands.images.repo.TAGS, "List the tags of a repository"),
        "update": declare_command(cli.commands.images.repo.UPDATE, "Update a repository"),
        "webhook": Entry("", "repo webhook", "Manage the webhooks of repositories"),
    },
    "repo webhook": {
        "add": declare_command(
            cli.commands.images.repo_webhook.ADD, "Add a webhook to a repository"
        ),
        "allow": declare_command(
            cli.commands.images.repo_webhook.ALLOW,
            "Allow targets of webhooks, and list all allowed ones",
        ),
        "disallow": declare_command(
            cli.commands.images.repo_webhook.DISALLOW, "Stop allowing targets of webhooks"
        ),
        "ls": declare_command(
            cli.commands.images.repo_webhook.LIST, "List the webhooks of a repository"
        ),
        "list": declare_command(
            cli.commands.images.repo_webhook.LIST, "List the webhooks of a repository", hidden=True
        ),
        "rm": declare_command(
            cli.commands.images.repo_webhook.REMOVE, "Remove webhooks from a repository"
        ),
        "remove": declare_command(
            cli.commands.images.repo_webhook.REMOVE,
            "Remove webhooks from a repository",
            hidden=True,
        ),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
