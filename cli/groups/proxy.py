"""The entries of the commands for the HTTPS proxy in the table of `cli.main`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.program import Entry, declare_command
from proto.late import LateName

if TYPE_CHECKING:
    import cli.commands.routing.certificate
    import cli.commands.routing.domain
    import cli.commands.routing.proxy
    import cli.commands.services.route
    import cli.commands.stacks.route_convert
else:
    cli = LateName("cli")

_ROUTES = declare_command(
    cli.commands.services.route.LIST, "List routes, with their tasks and certificates"
)
_DOMAINS = declare_command(cli.commands.routing.domain.LIST, "List the assigned domains")
_CERTIFICATES = declare_command(
    cli.commands.routing.certificate.LIST, "List the certificates of routes"
)

TABLES: dict[str, dict[str, Entry]] = {
    "swarm": {
        "certificate": Entry("", "certificate", "Manage the certificates of HTTPS routes"),
        "domain": Entry("", "domain", "Manage which collection may route which domain"),
        "proxy": Entry("", "proxy", "Manage the HTTPS proxy"),
        "route": Entry("", "route", "Show the HTTPS routes of services"),
    },
    "certificate": {
        "inspect": declare_command(
            cli.commands.routing.certificate.INSPECT, "Show the certificates of one or more hosts"
        ),
        "ls": _CERTIFICATES,
        "list": _CERTIFICATES._replace(hidden=True),
        "renew": declare_command(
            cli.commands.routing.certificate.RENEW,
            "Replace a certificate, or repeat its failed order",
        ),
    },
    "proxy": {
        "ca": declare_command(
            cli.commands.routing.certificate.CA, "Print the root certificate of the private CA"
        ),
        "disable": declare_command(
            cli.commands.routing.proxy.DISABLE, "Stop the proxy on all nodes"
        ),
        "enable": declare_command(
            cli.commands.routing.proxy.ENABLE, "Start the proxy, or change its settings"
        ),
        "status": declare_command(
            cli.commands.routing.proxy.STATUS, "Show the proxy's settings and nodes"
        ),
    },
    "route": {
        "convert": declare_command(
            cli.commands.stacks.route_convert.CONVERT, "Print routes for Traefik's labels"
        ),
        "ls": _ROUTES,
        "list": _ROUTES._replace(hidden=True),
        "stats": declare_command(
            cli.commands.services.route.STATS, "Show the request rate, errors and latency of routes"
        ),
    },
    "domain": {
        "assign": declare_command(
            cli.commands.routing.domain.ASSIGN, "Let a collection route a domain and its subdomains"
        ),
        "ls": _DOMAINS,
        "list": _DOMAINS._replace(hidden=True),
        "rm": declare_command(
            cli.commands.routing.domain.REMOVE, "Remove the assignments of one or more domains"
        ),
    },
}
