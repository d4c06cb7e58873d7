"""The entries of the commands for signatures and policies in the table of `cli.main`."""

from __future__ import annotations

from cli.program import Entry

_POLICIES = "commands.trust.policies"
_SIGNING = "commands.trust.signing"
_LIST = Entry(_POLICIES, "LIST", "List image policies")

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {"trust": Entry("", "trust", "Manage signing keys and image policies")},
    "image": {
        "sign": Entry(_SIGNING, "SIGN", "Sign one or more images with a private key"),
        "verify": Entry(_SIGNING, "VERIFY", "Verify the signatures of one or more images"),
    },
    "trust": {
        "generate-key": Entry("commands.trust.keys", "GENERATE", "Create a key pair for signing"),
        "ls": _LIST,
        "list": _LIST._replace(hidden=True),
        "require": Entry(_POLICIES, "REQUIRE", "Admit only signed or scanned images"),
        "rm": Entry(_POLICIES, "REMOVE", "Remove the image policies of a collection"),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
