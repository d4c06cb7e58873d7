"""The entries of the commands for repositories in the table of `cli.main`."""

from __future__ import annotations

from cli.program import Entry

_REPO = "commands.repo"
_WEBHOOK = "commands.repo_webhook"

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"repo": Entry("", "repo", "Manage the repositories of the built-in registry")},
    "repo": {
        "create": Entry(_REPO, "CREATE", "Create a repository"),
        "deliveries": Entry(
            _WEBHOOK, "DELIVERIES", "List pending and failed webhook calls and service updates"
        ),
        "inspect": Entry(_REPO, "INSPECT", "Display detailed information on repositories"),
        "ls": Entry(_REPO, "LIST", "List repositories"),
        "list": Entry(_REPO, "LIST", "List repositories", hidden=True),
        "rm": Entry(_REPO, "REMOVE", "Remove one or more repositories"),
        "remove": Entry(_REPO, "REMOVE", "Remove one or more repositories", hidden=True),
        "rmi": Entry(_REPO, "DELETE", "Delete tags or manifests from repositories"),
        "tags": Entry(_REPO, "TAGS", "List the tags of a repository"),
        "update": Entry(_REPO, "UPDATE", "Update a repository"),
        "webhook": Entry("", "repo webhook", "Manage the webhooks of repositories"),
    },
    "repo webhook": {
        "add": Entry(_WEBHOOK, "ADD", "Add a webhook to a repository"),
        "allow": Entry(_WEBHOOK, "ALLOW", "Allow targets of webhooks, and list all allowed ones"),
        "disallow": Entry(_WEBHOOK, "DISALLOW", "Stop allowing targets of webhooks"),
        "ls": Entry(_WEBHOOK, "LIST", "List the webhooks of a repository"),
        "list": Entry(_WEBHOOK, "LIST", "List the webhooks of a repository", hidden=True),
        "rm": Entry(_WEBHOOK, "REMOVE", "Remove webhooks from a repository"),
        "remove": Entry(_WEBHOOK, "REMOVE", "Remove webhooks from a repository", hidden=True),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
