"""The commands of `swarm proxy`."""

from __future__ import annotations

import time
from typing import Any

from cli.commands import common
from cli.commands.routing import issuer_flags
from cli.commands.routing.certificate import warn_about
from cli.errors import CommandError
from cli.output.views import inspect
from cli.parsing.flags import Flag, Flags, unsigned
from cli.program import Console, Spec
from proto.routing.issuer import CERTIFICATES_PATH
from proto.routing.proxywire import PROXY_PATH
from proto.text import printable

START_SECONDS_MAX = 30.0
_POLL_SECONDS = 0.05


def _status_text(found: Any) -> str:
    if not found["Enabled"]:
        return "The proxy is disabled. Enable it with: swarm proxy enable\n"
    rows = [
        ("Ports", f"{found['HTTPPort']} (HTTP), {found['HTTPSPort']} (HTTPS)"),
        ("Node label", found["NodeLabel"] or "none (all nodes)"),
        ("Trusted proxies", ", ".join(found["TrustedProxies"]) or "none"),
        ("Forwarded from", ", ".join(found.get("ForwardedFrom", ())) or "none"),
        ("Access log", "on" if found["AccessLog"] else "off"),
        *issuer_flags.issuer_rows(found["Issuer"]),
    ]
    lines = [f"{name + ':':<17}{value}" for name, value in rows]
    lines.append("Nodes:")
    for node in found["Nodes"]:
        reason = f": {node['Error']}" if node["Error"] else ""
        lines.append(f"  {node['Name']} ({node['Address']}): {node['State']}{reason}")
    lines += ["DNS names:"] if found.get("DnsNames") else []
    for row in found.get("DnsNames", ()):
        shown = row["Addresses"] and f"{', '.join(row['Addresses'])} (TTL {row['TtlSeconds']} s)"
        lines.append(f"  {row['Name']}: {shown or ('pending' if row['IsPending'] else 'none')}")
    lines += (f"warning: {text}" for text in found.get("DnsProblems", ()))
    return "".join(f"{printable(line)}\n" for line in lines)


def _is_pending(found: Any) -> bool:
    is_starting = any(node["State"] == "pending" for node in found["Nodes"])
    return is_starting or any(row["IsPending"] for row in found.get("DnsNames", ()))


def _enable(console: Console, flags: Flags, _arguments: list[str]) -> None:
    body: dict[str, Any] = {
        field: flags[name]
        for name, field in (
            ("node-label", "NodeLabel"),
            ("http-port", "HTTPPort"),
            ("https-port", "HTTPSPort"),
            ("access-log", "AccessLog"),
        )
        if name in flags
    }
    for name, field in (("trusted-proxy", "TrustedProxies"), ("forwarded-from", "ForwardedFrom")):
        if name in flags:
            given = (part for text in flags.many(name) for part in text.split(","))
            body[field] = [text for text in given if text.strip()]
    body["Issuer"] = issuer_flags.issuer_change(flags)
    found = console.engine.post(PROXY_PATH, body)
    deadline = console.monotonic + START_SECONDS_MAX
    while _is_pending(found):
        if console.monotonic >= deadline:
            break
        time.sleep(_POLL_SECONDS)
        found = console.engine.get(PROXY_PATH)
    certificates = console.engine.get(CERTIFICATES_PATH)
    warn_about(console, {row["Host"] for row in certificates if row["Issuer"] == "cluster"})
    console.write(_status_text(found))
    if not found["Nodes"]:
        console.warn(
            "No node has the label, so no proxy runs. Add it with: swarm node update --label-add "
            f"{found['NodeLabel']} NODE"
        )
    if failed := [node["Name"] for node in found["Nodes"] if node["State"] == "failed"]:
        raise CommandError(
            f"the proxy is enabled, but does not run on {', '.join(failed)}; it starts there as "
            "soon as the cause is fixed"
        )
    names = found.get("DnsNames", ()) if "dns-name" in flags else ()
    if failed := [row["Name"] for row in names if row["HasFailed"]]:
        raise CommandError(f"the proxy is enabled, but {', '.join(failed)} is not kept yet")


def _disable(console: Console, _flags: Flags, _arguments: list[str]) -> None:
    console.engine.delete(PROXY_PATH)
    console.line("The proxy is disabled.")


def _status(console: Console, flags: Flags, _arguments: list[str]) -> None:
    found, form = console.engine.get(PROXY_PATH), flags.text("format")
    console.write(inspect([found], form, {}) if form else _status_text(found))


ENABLE = Spec(
    _enable,
    (
        Flag("access-log", "", "Log each request on the node that receives it"),
        *issuer_flags.FLAGS,
        Flag(
            "forwarded-from",
            "list",
            'Network of a CDN or load balancer whose X-Forwarded-* headers count ("" for none)',
            many=True,
        ),
        Flag("http-port", "uint", "Port for HTTP (default 80)", parse=unsigned),
        Flag("https-port", "uint", "Port for HTTPS (default 443)", parse=unsigned),
        Flag("node-label", "string", 'Run only on nodes with this label, KEY[=VALUE] ("" for all)'),
        Flag(
            "trusted-proxy",
            "list",
            'Address or network of a load balancer that uses the PROXY protocol ("" for none)',
            many=True,
        ),
    ),
    "[OPTIONS]",
)
DISABLE = Spec(_disable)
STATUS = Spec(_status, (common.INSPECT_FORMAT,), "[OPTIONS]")
