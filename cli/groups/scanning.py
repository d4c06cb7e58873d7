"""The entries of the commands for scans in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.scanning.image
    import cli.commands.scanning.vuln
    import cli.commands.scanning.vulndb
else:
    cli = LateName("cli")


TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {
        "vuln": Entry("", "vuln", "List and dismiss vulnerabilities"),
        "vulndb": Entry("", "vulndb", "Manage the database of security advisories"),
    },
    "image": {
        "scan": declare_command(
            cli.commands.scanning.image.SCAN, "Scan an image for vulnerabilities"
        ),
        "sbom": declare_command(
            cli.commands.scanning.image.SBOM, "Export the packages of an image as a CycloneDX SBOM"
        ),
    },
    "vuln": {
        "ls": declare_command(
            cli.commands.scanning.vuln.LIST, "List the vulnerabilities of services and images"
        ),
        "list": declare_command(
            cli.commands.scanning.vuln.LIST,
            "List the vulnerabilities of services and images",
            hidden=True,
        ),
        "dismiss": declare_command(
            cli.commands.scanning.vuln.DISMISS, "Dismiss a vulnerability for some time"
        ),
        "dismissals": declare_command(cli.commands.scanning.vuln.DISMISSALS, "List dismissals"),
        "undismiss": declare_command(
            cli.commands.scanning.vuln.UNDISMISS, "Remove one or more dismissals"
        ),
    },
    "vulndb": {
        "update": declare_command(
            cli.commands.scanning.vulndb.UPDATE, "Replace the advisories from OSV archives"
        ),
        "status": declare_command(
            cli.commands.scanning.vulndb.STATUS, "Show the age and the contents of the database"
        ),
        "schedule": declare_command(
            cli.commands.scanning.vulndb.SCHEDULE,
            "Set when and from where advisories are downloaded",
        ),
    },
}
"""By group, such as `swarm` or `image`; the entries are added to those of a group that exists."""
