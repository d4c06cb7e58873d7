"""HAProxy's rules for requests. They are the same for all routes; `maps.py` has the data. Pure.

`http-request allow` only ends a list of rules. A route without options takes it early, and so does
not pay for the features that it does not use.
"""

from __future__ import annotations

import re

from proto.deployments.gitwire import WEBHOOK_PATTERN
from proto.routing.outcomes import ANYBODY, VISITORS_MAX
from proto.routing.proxy import ProxyConfig
from proto.routing.routes import RATE_PERIODS, RouteOptions, parse_header, parse_network
from worker.proxy import maps, pools

HOST = "req.fhdr(host),lower,field(1,:),rtrim(.)"
"""The request's host, in the form that routes have."""
WEBHOOKS = "git_webhooks"
"""The backend that leads to the daemon, which passes webhooks to a manager."""
STICKY_COOKIE = "swarm_task"
# HAProxy can only repeat a request that fits into one buffer, and had arrived when it was sent.
RETRIED_BODY_BYTES_MAX = 8192

HEADER_BYTES_MAX = 65_536
ADDED_BYTES_MAX = 16_384
"""The room for an authentication service's headers, also when a body fills the buffer."""
FORWARDERS_MAX = 8
"""How many addresses of `X-Forwarded-For` are read, from the right."""

_HTTPS_PORT = 443
_HSTS = "Strict-Transport-Security max-age=31536000"
# Event streams are left out, since compression would hold back their events.
_COMPRESSED_TYPES = (
    "text/html text/plain text/css text/javascript text/xml text/csv application/javascript "
    "application/json application/xml application/wasm image/svg+xml"
)
_RELAY_HEADERS = ("x-forwarded-for", "x-real-ip", "forwarded", "via")
_IS_PLAIN = "{ var(txn.scheme) -m str http }"
_HAS_FIELDS = "{ var(txn.route) -m sub : }"
_HAS_SITE = "{ var(req.site) -m found }"
_HAS_ROUTE = "{ var(txn.route) -m found }"
_HAS_POOL = "{ var(req.turns) -m found }"
_FIND_HOST = f"set-var(txn.route) {HOST},map_str({maps.HOSTS})"
# The golden ratio spreads a turn's parts evenly over any number of rounds.
_PART_STEP = int(pools.TURN_PARTS * 0.618034) | 1
_IS_WEBHOOK = f"METH_POST {{ path -m reg '^{WEBHOOK_PATTERN}$' }}"


def _field(position: int) -> str:
    return f"var(txn.route),field({position},:)"


def _has(position: int) -> str:
    return f"!{{ {_field(position)} -m str -- {maps.ABSENT} }}"


def _has_flag(flag: str) -> str:
    return f"{{ {_field(maps.FLAGS)} -m sub {flag} }}"


def _regsub(pattern: str, replacement: str, flags: str = "") -> str:
    """Return a converter, quoted once for the line and once for its arguments."""
    return f"""'regsub("{pattern}","{replacement}"{flags and "," + flags})'"""


def _port_suffix(config: ProxyConfig) -> str:
    return "" if config.https_port == _HTTPS_PORT else f":{config.https_port}"


def scheme_of(*, is_tls: bool) -> str:
    """Return a scheme, which is also the name of its frontend."""
    return "https" if is_tls else "http"


def edge_rules() -> list[str]:
    """Return the rules that decide whether a request may be repeated."""
    is_small = f"{{ req.hdr_val(content-length) -m int 1:{RETRIED_BODY_BYTES_MAX} }}"
    return [
        "http-request disable-l7-retry unless { method GET HEAD OPTIONS TRACE PUT DELETE }",
        f"http-request wait-for-body time 60s if {{ method PUT DELETE }} {is_small}",
    ]


def frontend_rules(config: ProxyConfig, *, is_tls: bool) -> list[str]:
    """Return the rules that find a request's route, and pass the request to its backend.

    A replaced process takes no more changes, so it passes a late request to its successor.
    """
    rules = [
        "allow if { stopping }",
        *_header_rules(config, is_tls=is_tls),
        _FIND_HOST,
        *_challenge_rules(config.acme_thumbprint),
        *([f"allow if {_IS_WEBHOOK}"] if config.has_webhooks else []),
        "deny deny_status 405 if METH_CONNECT",
        f"allow if {_HAS_ROUTE} !{_HAS_FIELDS} !{_IS_PLAIN}",
        *_search_rules(),
        f"deny deny_status 404 unless {_HAS_ROUTE}",
        _redirect_rule(config),
    ]
    return [
        *_forwarder_acl(config),
        *(f"http-request {rule}" for rule in rules),
        *([f"use_backend {WEBHOOKS} if {_IS_WEBHOOK}"] if config.has_webhooks else []),
        *_switching_rules(scheme_of(is_tls=is_tls)),
    ]


def pooling_rules(config: ProxyConfig, *, is_tls: bool) -> list[str]:
    """Return an edge's last rules, which pass a read to its route's pool, and relay all else."""
    headers = ("upgrade", "transfer-encoding")
    rules = [
        "allow if { stopping } || !{ method GET HEAD OPTIONS }",
        "allow if " + " || ".join(f"{{ req.fhdr({name}) -m found }}" for name in headers),
        "allow if { req.hdr_val(content-length) gt 0 } || { req.body_len gt 0 }",
        _FIND_HOST,
        *_search_rules(),
        *_turn_rules(),
        *_owner_rules(config),
        *_header_rules(config, is_tls=is_tls),
        *_challenge_rules(config.acme_thumbprint),
        _redirect_rule(config),
    ]
    return [
        *_forwarder_acl(config),
        *(f"http-request {rule}" for rule in rules),
        f"use_backend %[var(req.backend)]{pools.SUFFIX} if {_HAS_POOL}",
    ]


def _owner_rules(config: ProxyConfig) -> list[str]:
    """Decide whose connections a read may use. Without an owner it gets a new one, and closes it.

    That is so for a client's first request, since many send no other. It is also so for another
    proxy's requests, whether it is trusted or not, since its connection may carry many visitors.
    """
    has_owner, is_known = f"{{ var({pools.OWNER}) -m found }}", "{ var(sess.client) -m found }"
    relayed = [f"{{ req.fhdr({name}) -m found }}" for name in _RELAY_HEADERS]
    relayed += ["forwarder"] * bool(config.forwarded_from) + ["{ fc_rcvd_proxy }"]
    return [
        f"set-var({pools.OWNER}) var(sess.client) unless {' || '.join(relayed)}",
        f"set-var({pools.OWNER}) str(all) if {_has_flag(maps.SHARES)}",
        f"set-var(sess.client) uuid unless {is_known}",
        f"set-header Connection close unless {has_owner}",
    ]


def fallback_rules() -> list[str]:
    """Return the rules for a request from a pool, whose forwarding headers are the proxy's own.

    Its route is looked up and applied again, since the pool may be that of a replaced process.
    """
    prefix = "req.fhdr(x-forwarded-prefix)"
    rules = [
        "allow if { stopping }",
        "set-var(txn.scheme) req.fhdr(x-forwarded-proto)",
        "set-var(req.counted) bool(1)",
        f"set-path %[{prefix}]%[path] if {{ {prefix} -m found }}",
        "del-header x-forwarded-prefix",
        _FIND_HOST,
        *_search_rules(),
        f"deny deny_status 404 unless {_HAS_ROUTE}",
        *_turn_rules(),
    ]
    return [*(f"http-request {rule}" for rule in rules), *_switching_rules(pools.FALLBACK)]


def _switching_rules(frontend: str) -> list[str]:
    return [
        f"use_backend %[{_field(maps.BACKEND)}] if {_HAS_ROUTE}",
        f"default_backend successor_{frontend}",
    ]


def _turn_rules() -> list[str]:
    """Choose the task whose turn it is. For a route that uses no pool, the rules end here."""
    is_shared = "{ var(req.task) -m sub : }"
    part = f"var(req.count),div(req.turns),mul({_PART_STEP}),mod({pools.TURN_PARTS})"
    is_ceded = "{ var(req.task),field(2,:),sub(req.part) -m int le 0 }"
    return [
        f"set-var(req.backend) {_field(maps.BACKEND)}",
        f"set-var(req.turns) var(req.backend),map_str({maps.TURNS})",
        f"allow unless {_HAS_POOL}",
        "track-sc2 var(req.backend) table turns",
        "set-var(req.count) sc2_get_gpc0",
        "set-var(req.turn) var(req.count),mod(req.turns)",
        f"set-var(req.task) var(req.backend),concat(:,req.turn),map_str({maps.TURNS})",
        f"set-var(req.part) {part} if {is_shared}",
        f"set-var(req.task) var(req.task),field(3,:) if {is_shared} {is_ceded}",
    ]


def _header_rules(config: ProxyConfig, *, is_tls: bool) -> list[str]:
    return [
        f"set-var(txn.scheme) str({scheme_of(is_tls=is_tls)})",
        "set-var(req.port) dst_port",
        *_forwarder_rules(config),
        (
            'deny deny_status 431 content-type text/plain string "431 Request Header Fields Too '
            f'Large\\n" if {{ req.hdrs,length gt {HEADER_BYTES_MAX} }}'
        ),
        # CGI and WSGI servers read an underscore as a hyphen. A regular expression is slower.
        *(f"del-header x{a}forwarded -m beg" for a in "-_"),
        *(f"del-header x{a}real{b}ip" for a in "-_" for b in "-_"),
        "del-header forwarded",
        "add-header X-Forwarded-For %[src]",
        "add-header X-Real-IP %[src]",
        "add-header X-Forwarded-Proto %[var(txn.scheme)]",
        "add-header X-Forwarded-Host %[req.fhdr(host)]",
        "add-header X-Forwarded-Port %[var(req.port)]",
    ]


def _search_rules() -> list[str]:
    """Find the route if the host alone does not name it."""
    wildcard = _regsub("^[a-z0-9_-]+[.]", "*.")
    return [
        f"set-var(txn.route) {HOST},{wildcard},map_str({maps.HOSTS}) unless {_HAS_ROUTE}",
        *_path_rules(),
    ]


def _redirect_rule(config: ProxyConfig) -> str:
    location = f"https://%[{HOST}]{_port_suffix(config)}%[pathq]"
    return f"redirect code 308 location {location} if {_IS_PLAIN} !{_has_flag(maps.ALLOWS_HTTP)}"


def _forwarder_acl(config: ProxyConfig) -> list[str]:
    return [f"acl forwarder src {parse_network(network)}" for network in config.forwarded_from]


def _forwarder_rules(config: ProxyConfig) -> list[str]:
    """Take the scheme and the client from the headers of a trusted CDN or load balancer.

    Each of them appends its peer's address. So the client is the rightmost address outside their
    networks, and all before it is the client's own claim.
    """
    if not config.forwarded_from:
        return []
    trusted = "{ var(req.trusted) -m bool }"
    rules = ["set-var(req.trusted) bool(1) if forwarder"]
    for scheme, port in (("http", 80), ("https", _HTTPS_PORT)):
        is_named = f"{trusted} {{ req.hdr(x-forwarded-proto,-1) -m str -i {scheme} }}"
        rules.append(f"set-var(txn.scheme) str({scheme}) if {is_named}")
        rules.append(f"set-var(req.port) int({port}) if {is_named}")
    # A client's open quote would hide the commas after it.
    rules.append(f"""replace-header x-forwarded-for '^.*"(.*)$' '\\1' if {trusted}""")
    rules.append(rf"replace-value x-forwarded-for '^\[(.*)\](:[0-9]+)?$' '\1' if {trusted}")
    for position in range(1, FORWARDERS_MAX + 1):
        address = f"req.hdr_ip(x-forwarded-for,-{position})"
        rules.append(f"unset-var(req.trusted) unless {trusted} forwarder {{ {address} -m found }}")
        rules.append(f"set-src {address} if {trusted}")
    return rules


def _challenge_rules(thumbprint: str) -> list[str]:
    """Answer ACME's HTTP-01 challenges. Source: RFC 8555, sections 8.1 and 8.3."""
    if not re.fullmatch(r"[A-Za-z0-9_-]+", thumbprint):
        return []
    is_challenge = "{ path -m reg '^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$' }"
    answer = f"content-type text/plain lf-string %[path,field(4,/)].{thumbprint}"
    return [f"return status 200 {answer} if {is_challenge}"]


def _path_rules() -> list[str]:
    """Choose among the routes of a host by the path as it was sent.

    A task may decode the path, merge slashes or ignore case. So a request is refused if the path
    can be read as one below a longer route that restricts access, or if it has dot segments.
    """
    simplified = ",".join((_regsub("[;#][^/]*", "", "g"), _regsub(r"[/\\\\]+", "/", "g")))
    rules = [
        f"set-var(req.site) {_field(2)} if {{ var(txn.route) -m beg paths: }}",
        f"unset-var(txn.route) if {_HAS_SITE}",
    ]
    for_site = [
        "set-var(req.path) path",
        f"set-var(txn.route) var(req.site),concat(,req.path,/),map_beg({maps.PATHS})",
        "set-var(req.decoded) path,url_dec",
        f"set-var(req.simple) var(req.decoded),lower,{simplified}",
        f"set-var(req.guard) var(req.site),concat(,req.simple,/),map_beg_int({maps.GUARDS},0)",
        # A tunnel to a task's HTTP/2 would carry requests past these rules.
        "del-header upgrade if { req.hdr(upgrade) -m beg -i h2 }",
        "deny deny_status 400 if !{ var(req.decoded) -m found }",
        "deny deny_status 400 if { path -m sub %00 }",
        r"deny deny_status 400 if { var(req.decoded) -m reg '[/\\][.][.]?([/\\;#]|$)' }",
        "set-var(req.length) int(0)",
        f"set-var(req.length) {_field(maps.PATH)},length",
        "deny deny_status 400 if !{ var(req.length),sub(req.guard) -m int ge 0 }",
    ]
    for rule in for_site:
        action, _, condition = rule.partition(" if ")
        rules.append(f"{action} if {_HAS_SITE} {condition}".rstrip())
    return rules


def backend_rules() -> list[str]:
    """Return the rules that apply a route's options, which all backends share."""
    # The address in hex, after its length; an IPv4 address may come mapped to IPv6.
    address = "src,hex," + _regsub("^0{20}FFFF(.{8})$", r"\1")
    is_allowed = (
        f"{{ {_field(maps.LIST)},concat(:,req.digits),concat(:,req.address),"
        f"map_beg({maps.ALLOWED}) -m found }}"
    )
    first_cookie = _regsub(f"^(?:.*?; *)??{STICKY_COOKIE}=([0-9a-f]+).*$", r"\1")
    stripped = "var(req.prefix),concat(:,req.path)," + _regsub(r"^([^:]*):\1/?", "/")
    removes_identity = _has_flag(maps.REMOVES_IDENTITY)
    is_plain = "METH_GET !{ req.fhdr(cookie) -m found } !{ req.fhdr(authorization) -m found }"
    note_front = f"set-var(txn.visitor) int({ANYBODY}) if"
    rules = [
        f"{note_front} {{ pathq -m str / }} {is_plain}",
        f"allow unless {_HAS_FIELDS}",
        f"set-var(req.front) {_field(maps.PATH)} if {_has(maps.PATH)}",
        f"{note_front} {{ var(req.front) -m found }} {{ pathq,rtrim(/),strcmp(req.front) eq 0 }} "
        + is_plain,
        f"set-var(req.address) {address} if {_has(maps.LIST)} || {_has(maps.RATE)}",
        "set-var(req.digits) var(req.address),length",
        f"deny deny_status 403 if {_has(maps.LIST)} !{is_allowed}",
        *_rate_rules(),
        f"set-var(req.uri) pathq if {removes_identity}",
        f"lua.remove_identity if {removes_identity}",
        f"deny deny_status 503 if {removes_identity} !{{ var(req.anonymous) -m bool }}",
        f"set-timeout server {_field(maps.TIMEOUT)} if {_has(maps.TIMEOUT)}",
        f"set-timeout tunnel {_field(maps.TIMEOUT)} if {_has(maps.TIMEOUT)}",
        f"set-var(txn.sticky) str(none) if {_has_flag(maps.STICKY)}",
        (
            f"set-var(txn.sticky) req.fhdr(cookie),{first_cookie},bytes(0,32) "
            f"if {_has_flag(maps.STICKY)}"
        ),
        f"set-var(req.prefix) {_field(maps.PATH)} if {_has_flag(maps.STRIPS_PATH)}",
        "add-header X-Forwarded-Prefix %[var(req.prefix)] if { var(req.prefix) -m found }",
        f"set-path %[{stripped}] if {{ var(req.prefix) -m found }}",
    ]
    path = _field(maps.PATH) + "," + _regsub(f"^{maps.ABSENT}$", "/")
    cookie = f'{STICKY_COOKIE}=%[srv_name]"; "Path=%[{path}]"; HttpOnly; SameSite=Lax"'
    has_moved = "{ var(txn.sticky) -m found } !{ srv_name,strcmp(txn.sticky) eq 0 }"
    has_moved += f" !{{ srv_name -m beg {pools.FALLBACK} }}"
    secure = f"""%[var(txn.scheme),{_regsub("^http$", "")},{_regsub("^https$", "; Secure")}]"""
    return [
        *(f"http-request {rule}" for rule in rules),
        f"http-response add-header Set-Cookie {cookie}{secure} if {has_moved}",
        # gRPC's "trailers-only" response must not gain an empty body on its way to the edge.
        "http-response set-header Content-Length 0 if { res.hdr(grpc-status) -m found }",
        *_failure_rules(),
    ]


def _failure_rules() -> list[str]:
    """Count the failed requests of each task by their visitors. An IPv6 client has a whole /64."""
    rules = [
        f"set-var(txn.visitor,ifnotset) src,ipmask(32,64),crc32(1),mod({VISITORS_MAX}),add(1)",
        "set-var-fmt(txn.failure) %[be_name]/%[srv_name]/%[var(txn.visitor)]",
        f"set-var(txn.failures) var(txn.failure),map_str({maps.FAILURES},0)",
        "set-var(txn.is_counted) lua.count_failure",
    ]
    return [f"http-after-response {rule} if {{ status ge 500 }}" for rule in rules]


def _rate_rules() -> list[str]:
    """Count only admitted requests, so that a client above the limit still gets its share."""
    rules = [
        f"set-var(req.limit) {_field(maps.RATE)} if {_has(maps.RATE)}",
        # An IPv6 client has a whole /64.
        f"set-var(req.network) var(req.address),bytes(0,16) if {_has(maps.RATE)}",
        f"set-var(req.client) {_field(maps.BACKEND)},concat(:,req.network) if {_has(maps.RATE)}",
    ]
    for seconds in RATE_PERIODS.values():
        applies = f"{{ {_field(maps.PERIOD)} -m str {seconds} }} !{{ var(req.counted) -m found }}"
        rate = f"var(req.client),table_http_req_rate(rate{seconds})"
        rules += [
            (
                f"deny deny_status 429 hdr Retry-After {seconds} content-type text/plain "
                f'string "429 Too Many Requests\\n" if {applies} {{ {rate},sub(req.limit) ge 0 }}'
            ),
            f"track-sc0 var(req.client) table rate{seconds} if {applies}",
        ]
    return rules


def response_rules(options: RouteOptions, config: ProxyConfig) -> list[str]:
    """Return the rules that redirect a route's requests, or change its responses."""
    rules = []
    if options.redirect:
        prefix = f"https://{options.redirect}{_port_suffix(config)}"
        rules.append(f"http-request redirect code 308 prefix {prefix}")
    if options.has_hsts:
        rules.append(f"http-after-response set-header {_HSTS} unless {_IS_PLAIN}")
    for name, value in map(parse_header, options.headers):
        # Every character is escaped, so that none has a meaning in the configuration.
        escaped = "".join(f"\\x{byte:02x}" for byte in value.replace("%", "%%").encode())
        rules.append(f"http-after-response set-header {name} {escaped}")
    if options.compresses:
        rules += ["compression algo gzip", f"compression type {_COMPRESSED_TYPES}"]
    return rules


def page_rule(path: str) -> str:
    """Return the rule that replaces the text of the proxy's 503 by the HTML in a file."""
    headers = "hdr Cache-Control no-store hdr Retry-After 60"
    return f'http-error status 503 content-type "text/html; charset=utf-8" file {path} {headers}'


def login_rules(userlist: str) -> list[str]:
    """Return the rules of basic authentication. A slow password hash is computed only once."""
    is_known = "{ var(req.login),in_table(logins) -m bool }"
    return [
        f"http-request set-var(req.login) req.fhdr(authorization,1),concat(:{userlist}),sha2,hex",
        f"http-request auth realm Restricted unless {is_known} || {{ http_auth({userlist}) }}",
        "http-request track-sc1 var(req.login) table logins",
    ]


STICKY_RULE = "use-server %[var(txn.sticky)] if { var(txn.sticky) -m found }"
"""Each backend needs its own copy, since a section of defaults cannot hold it."""
TURN_RULE = "use-server %[var(req.task),field(1,:)] if { sc2_inc_gpc0 -m found }"
"""Follows `STICKY_RULE`, and ends the turn: a request that is denied or sticky takes none."""
