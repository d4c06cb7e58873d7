"""Renders HAProxy's configuration, for versions 2.6 to 3.2. Pure.

An *edge* frontend takes a request from the client. It passes a read to the route's pool, and relays
any other request over a Unix socket to the frontend with the routes. README.md says why.

File names are relative to the proxy's run directory.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

import msgspec

from proto.routing.proxy import PROXY_UID, ProxyConfig
from proto.routing.routes import (
    HTTP2_PROTOCOLS,
    RATE_PERIODS,
    TIMEOUT_SECONDS_DEFAULT,
    TIMEOUT_SECONDS_MAX,
    parse_network,
)
from worker.proxy import forwardauth, maps, pools, rules, scripts
from worker.proxy.plan import Layout, server_words
from worker.proxy.target import Target, TargetRoute, digest_of, needs_login, valid_users

CHROOT = "root"
OPEN_FILES_MAX = 120_000
"""HAProxy derives its limit of connections from this: a little under half."""
FILES_PER_CLIENT = 6
"""Limits the clients of each port, so that connections are left for relaying their requests."""
RETRIES_MAX = 10
"""How often another task is tried for a request that no task has received."""
CLIENT_SILENCE_SECONDS_MAX = 300
TUNNEL_SILENCE_SECONDS_MAX = 3600
RETIRED_HOURS_MAX = 24
"""How long a replaced process may keep its connections."""
RATE_CLIENTS_MAX = 100_000
HEADERS_MAX = 500
WEBHOOK_SOCKET = "webhooks.sock"
"""The daemon's socket in the chroot."""
WEBHOOKS_AT_ONCE_MAX = 8

_MESSAGES = {
    400: "Bad Request: the request is malformed or too large, or its path is ambiguous",
    403: "Forbidden: this route does not allow your address",
    404: "Not Found: no route matches this host and path",
    502: scripts.NO_RESPONSE,
    503: "Service Unavailable: no healthy task serves this route",
    504: "Gateway Timeout: the task did not respond in time",
}
_SCHEMES = ("http", "https")
_REPEAT_ONCE = ["retries 1", "retry-on conn-failure empty-response 502"]
# Only the proxy's own 502 is a reason to repeat a request, and `retry-on` sees only the status. The
# edge repeats after a 502, so a task's reaches it as 599. A pool also gets 502 straight from tasks,
# so its fallback's own reaches it as 425, which a task sends only for TLS early data. The proxy
# accepts none. Source: RFC 8470, section 5.2.
_IS_TASKS_502 = "{ var(txn.is_bad_gateway) -m bool }"
_NOTE_502 = "http-response set-var(txn.is_bad_gateway) bool(1) if { status 502 }"
_HIDE_TASKS_502 = [
    _NOTE_502,
    "http-after-response set-var(txn.status) status",
    f"http-after-response set-header swarm-status 502 if {_IS_TASKS_502}",
    f"http-after-response set-status 599 if {_IS_TASKS_502}",
]
_HIDE_OWN_502 = [
    _NOTE_502,
    f"http-after-response set-header swarm-status 502 if {{ status 502 }} !{_IS_TASKS_502}",
    f"http-after-response set-status 425 if {{ status 502 }} !{_IS_TASKS_502}",
]
_SHOW_502 = [
    "http-response set-status 502 if { res.fhdr(swarm-status) -m found }",
    "http-response del-header swarm-status",
]
_CHOOSE_TASK = [rules.STICKY_RULE, rules.TURN_RULE]
_POOL_SETTINGS = [
    "http-reuse always",
    "no option http-server-close",
    "retries 1",
    "retry-on conn-failure empty-response junk-response 425",
    *_SHOW_502,
]
# HAProxy 2.6 returns no HTTP/2 credit for the data of a stream that it has reset. It enlarges a
# connection's window when it accepts the first data. So if the first upload were answered before
# that, it could use up the initial 64 KiB, and no later request could send a body.
_AWAIT_FIRST_BYTE = [
    ".if version_before(3.0)",
    (
        f"http-request wait-for-body time {CLIENT_SILENCE_SECONDS_MAX}s at-least 1 if "
        "{ fc_http_major eq 2 } { req.hdr_val(content-length) gt 0 } !{ req.hdr(expect) -m found }"
    ),
    ".endif",
]
# After an early response, HAProxy 3.0 discards the rest of an HTTP/1 upload. If it was forwarding
# the body without copies, it stops reading instead, and the client hangs until its timeout.
# Source: H1C_F_WANT_FASTFWD and H1_CS_DRAINING in src/mux_h1.c of 3.0.11.
_NO_ZERO_COPY = [".if version_atleast(3.0)", "tune.h1.zero-copy-fwd-recv off", ".endif"]
# Source: Mozilla's "intermediate" configuration, without the slow DHE ciphers.
_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"
# The query is left out, since it often holds tokens.
_LOG_FORMAT = (
    '{"time":"%[date,utime(%Y-%m-%dT%H:%M:%SZ)]","client":"%ci",'
    '"scheme":"%[var(txn.scheme)]","method":'
    '"%[capture.req.method,json(utf8s)]","host":"%[var(txn.host),json(utf8s)]","path":'
    '"%[var(txn.path),json(utf8s)]","status":%ST,"bytes":%B,"milliseconds":%Ta,'
    '"retries":"%rc","termination":"%ts"}'
)


class Surroundings(msgspec.Struct, frozen=True, kw_only=True):
    """What differs between processes: the names of their files, and whether the host has IPv6."""

    socket: str = ""
    certificate_list: str = ""
    log_descriptor: int = 0
    has_ipv6: bool = True
    open_files: int = OPEN_FILES_MAX
    pages: Mapping[bytes, str] = {}


def base_of(target: Target, program_version: object) -> str:
    """Return a hash of all that only a reload can change, except for the backends."""
    return digest_of(_shared(target, Surroundings()), scripts.TEXT, program_version)


def render(target: Target, layout: Layout, surroundings: Surroundings) -> str:
    """Return the configuration without the lists of users."""
    sections = _shared(target, surroundings)
    for item in target.routes.values():
        name = layout.backends[item.key]
        lines = rules.login_rules(f"users_{name}") if needs_login(item.route) else []
        lines += forwardauth.render_rules(item.route)
        lines += rules.response_rules(item.route.options, target.config)
        if item.route.page:
            lines.append(rules.page_rule(surroundings.pages[item.route.page]))
        sections += _route_backends(name, lines, layout)
    for name in (*layout.spare, maps.UNAVAILABLE):
        sections += _route_backends(name, [], layout)
    return "".join(sections)


def _route_backends(name: str, own_rules: list[str], layout: Layout) -> list[str]:
    """Return a route's backend and its pool, which apply the same rules."""
    sections = []
    for backend, is_pooled in ((name, False), (name + pools.SUFFIX, True)):
        tasks = layout.servers.get(backend, {})
        servers = {
            key: server_words(task, layout, is_pooled=is_pooled) for key, task in tasks.items()
        }
        if is_pooled and tasks:
            servers |= pools.FALLBACK_SERVERS
        lines = [*_POOL_SETTINGS * is_pooled, *_CHOOSE_TASK, *own_rules]
        lines += [f"server {key} {words}" for key, words in servers.items()]
        sections.append(_section(f"backend {backend} from routes", lines))
    return sections


def render_users(item: TargetRoute, layout: Layout, *, is_rejected: bool) -> str:
    """Return the list of a route's users, which is empty if HAProxy has rejected it before."""
    users = [] if is_rejected else valid_users(item.route)
    lines = [f"user '{name}' password '{hashed}'" for name, hashed in users]
    return _section(f"userlist users_{layout.backends[item.key]}", lines)


def _section(title: str, lines: list[str]) -> str:
    return "\n    ".join([title, *lines]) + "\n"


def _shared(target: Target, surroundings: Surroundings) -> list[str]:
    errors = [
        f'http-error status {status} content-type text/plain string "{status} {text}\\n"'
        for status, text in _MESSAGES.items()
    ]
    common = ["mode http", *errors, "timeout http-request 30s", "timeout http-keep-alive 75s"]
    tables = {
        f"rate{seconds}": f"len 32 size {RATE_CLIENTS_MAX} expire {2 * seconds}s "
        f"store http_req_rate({seconds}s)"
        for seconds in RATE_PERIODS.values()
    } | {"logins": "len 65 size 10000 expire 10m", "turns": "len 16 size 1m store gpc0"}
    return [
        _section("global", _global(target, surroundings)),
        _section("defaults clients", common + _client_settings(target, surroundings)),
        *(_edge(target.config, surroundings, is_tls=is_tls) for is_tls in (False, True)),
        *(_frontend(target.config, is_tls=is_tls) for is_tls in (False, True)),
        _fallback_frontend(target.config),
        _auth_frontend(),
        _section("defaults internal", ["timeout connect 10s", "timeout server 10s"]),
        *(
            _relay(f"successor_{name}", name, ["retry-on conn-failure"])
            for name in (*_SCHEMES, pools.FALLBACK)
        ),
        *(
            _relay(f"relay_{name}", name, [*_REPEAT_ONCE, *_SHOW_502, *scripts.RESPOND_RULES])
            for name in _SCHEMES
        ),
        *([_webhooks()] if target.config.has_webhooks else []),
        *(_section(f"backend {n}", [f"stick-table type string {t}"]) for n, t in tables.items()),
        _section("defaults routes", common + _server_settings() + rules.backend_rules()),
    ]


def _global(target: Target, surroundings: Surroundings) -> list[str]:
    # Each read copies a whole buffer, so this room is reserved only while a route needs it.
    added_bytes = rules.ADDED_BYTES_MAX * any(
        item.route.options.forward_auth or item.route.options.headers
        for item in target.routes.values()
    )
    return [
        f"uid {PROXY_UID}",
        f"gid {PROXY_UID}",
        f"chroot {CHROOT}",
        f"stats socket unix@{surroundings.socket} mode 600 level admin expose-fd listeners",
        f"stats timeout {RETIRED_HOURS_MAX}h",
        f"hard-stop-after {RETIRED_HOURS_MAX}h",
        # Otherwise another program could share the ports unnoticed.
        "noreuseport",
        f"fd-hard-limit {surroundings.open_files}",
        f"lua-load-per-thread {scripts.NAME}",
        "max-spread-checks 5s",
        # Headers that are somewhat too large must fit as well, to get a clear status.
        f"tune.bufsize {rules.HEADER_BYTES_MAX * 3 // 2 + added_bytes}",
        f"tune.maxrewrite {4096 + added_bytes}",
        f"tune.http.maxhdr {HEADERS_MAX}",
        "tune.pattern.cache-size 0",
        *_NO_ZERO_COPY,
        # Nearly all clients resume sessions with tickets, which need no cache.
        "tune.ssl.cachesize 1000",
        "ssl-load-extra-files none",
        "ssl-default-bind-options ssl-min-ver TLSv1.2",
        f"ssl-default-bind-ciphers {_CIPHERS}",
    ]


def _client_settings(target: Target, surroundings: Surroundings) -> list[str]:
    # On a gRPC stream the client may be as silent as the task, but its timeout is not per route.
    timeouts = [
        item.route.options.timeout_seconds
        for item in target.routes.values()
        if item.route.options.timeout_seconds > CLIENT_SILENCE_SECONDS_MAX
        and any(backend.protocol in HTTP2_PROTOCOLS for backend in item.route.backends)
    ]
    lines = [
        f"timeout client {math.ceil(max(timeouts, default=CLIENT_SILENCE_SECONDS_MAX))}s",
        "timeout client-fin 30s",
        # After a reload, closing an idle connection would race with the client's next request.
        "option idle-close-on-response",
        "option http-ignore-probes",
        # An option of backends, but HAProxy 2.6 only watches a client if its frontend has it too.
        "option abortonclose",
    ]
    if target.config.has_access_log:
        lines += [
            f"log fd@{surroundings.log_descriptor} len 8192 format raw local0 info info",
            f"log-format '{_LOG_FORMAT}'",
            "option dontlognull",
        ]
    return lines


def _edge(config: ProxyConfig, surroundings: Surroundings, *, is_tls: bool) -> str:
    port = config.https_port if is_tls else config.http_port
    tls = f" ssl crt-list {surroundings.certificate_list} alpn h2,http/1.1" * is_tls
    # One line, so that each certificate is loaded once.
    addresses = f"0.0.0.0:{port}" + f",[::]:{port} v6only" * surroundings.has_ipv6
    scheme = rules.scheme_of(is_tls=is_tls)
    lines = [f"bind {addresses}{tls}", f"maxconn {surroundings.open_files // FILES_PER_CLIENT}"]
    lines += [f"acl trusted src {parse_network(network)}" for network in config.trusted]
    if config.trusted:
        lines.append("tcp-request connection expect-proxy layer4 if trusted")
    lines += [*rules.edge_rules(), *_AWAIT_FIRST_BYTE * is_tls, *scripts.BREAK_RULES * is_tls]
    if not config.has_access_log:
        lines += rules.pooling_rules(config, is_tls=is_tls)
    lines.append(f"default_backend relay_{scheme}")
    return _section(f"frontend edge_{scheme} from clients", lines)


def _frontend(config: ProxyConfig, *, is_tls: bool) -> str:
    scheme = rules.scheme_of(is_tls=is_tls)
    own_rules = rules.frontend_rules(config, is_tls=is_tls)
    if config.has_access_log:
        own_rules.append(f"log-format '{_LOG_FORMAT.replace('%ST', '%[var(txn.status,-1)]')}'")
    return _inner_frontend(scheme, config, own_rules + _HIDE_TASKS_502)


def _fallback_frontend(config: ProxyConfig) -> str:
    own_rules = ["option httpclose", *rules.fallback_rules(), *_HIDE_OWN_502]
    return _inner_frontend(pools.FALLBACK, config, own_rules)


def _inner_frontend(name: str, config: ProxyConfig, own_rules: list[str]) -> str:
    lines = [f"bind unix@{CHROOT}/{name}.sock accept-proxy mode 600 uid {PROXY_UID}"]
    if config.has_access_log:
        # HAProxy drops a log line while another thread writes one. TLS still uses all threads.
        lines[0] += " thread 1"
        lines.append(f"http-request set-var(txn.host) {rules.HOST},bytes(0,255)")
        lines.append("http-request set-var(txn.path) path,bytes(0,1000)")
    return _section(f"frontend {name} from clients", lines + own_rules)


def _auth_frontend() -> str:
    bind = f"bind unix@{CHROOT}/{forwardauth.SOCKET} mode 600 uid {PROXY_UID}"
    return _section("frontend auth from clients", [bind, *forwardauth.FRONTEND_RULES])


def _relay(name: str, frontend: str, settings: list[str]) -> str:
    """Return a backend that leads to the routes of the current process, which logs the request."""
    server = f"unix@/{frontend}.sock send-proxy-v2"
    lines = [
        "mode http",
        "http-reuse never",
        "option http-server-close",
        "option abortonclose",
        f"timeout server {TIMEOUT_SECONDS_MAX:.0f}s",
        f"timeout tunnel {TIMEOUT_SECONDS_MAX:.0f}s",
        *settings,
        "http-request set-log-level silent",
        f"server h1 {server}",
        # Over HTTP/1, HAProxy 3.0 would damage gRPC's responses without a body, and stall a client
        # whose upload fails. 2.6 does neither, and would not count failures over HTTP/2.
        # Over HTTP/2, 2.8 would reset a gRPC stream that the task ends first, and 2.8.0 would not
        # log every failure.
        ".if version_atleast(3.0)",
        "use-server h2 if { fc_http_major eq 2 } !{ req.hdr(upgrade) -m found }",
        f"server h2 {server} proto h2 weight 0",
        ".endif",
    ]
    return _section(f"backend {name}", lines)


def _webhooks() -> str:
    server = f"server daemon unix@/{WEBHOOK_SOCKET} maxconn {WEBHOOKS_AT_ONCE_MAX}"
    return _section(f"backend {rules.WEBHOOKS}", ["mode http", "timeout server 30s", server])


def _server_settings() -> list[str]:
    return [
        "balance roundrobin",
        "timeout connect 2s",
        "timeout check 2s",
        f"timeout server {TIMEOUT_SECONDS_DEFAULT:.0f}s",
        f"timeout tunnel {TUNNEL_SILENCE_SECONDS_MAX}s",
        f"retries {RETRIES_MAX}",
        "retry-on conn-failure",
        "http-reuse never",
        "option http-server-close",
        "option abortonclose",
        "option redispatch 1",
        # Finds a node that died after it had acknowledged a request; see also stalled.py.
        "option srvtcpka",
        "srvtcpka-idle 2s",
        "srvtcpka-intvl 1s",
        "srvtcpka-cnt 3",
    ]
