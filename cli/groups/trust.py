"""The entries of the commands for signatures and policies in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.trust.keys
    import cli.commands.trust.policies
    import cli.commands.trust.signing
else:
    cli = LateName("cli")

_LIST = declare_command(cli.commands.trust.policies.LIST, "List image policies")

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"trust": Entry("", "trust", "Manage signing keys and image policies")},
    "image": {
        "sign": declare_command(
            cli.commands.trust.signing.SIGN, "Sign one or more images with a private key"
        ),
        "verify": declare_command(
            cli.commands.trust.signing.VERIFY, "Verify the signatures of one or more images"
        ),
    },
    "trust": {
        "generate-key": declare_command(
            cli.commands.trust.keys.GENERATE, "Create a key pair for signing"
        ),
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "require": declare_command(
            cli.commands.trust.policies.REQUIRE, "Admit only signed or scanned images"
        ),
        "rm": declare_command(
            cli.commands.trust.policies.REMOVE, "Remove the image policies of a collection"
        ),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
