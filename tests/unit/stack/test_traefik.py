"""`swarm route convert` prints valid routes, and none that silently loses a restriction."""

import json

import pytest
import yaml

from cli.main import run
from proto.routing.routes import check_routes

R, M = "traefik.http.routers.", "traefik.http.middlewares."
PORT = "traefik.http.services.app.loadbalancer.server.port=80"
HOST = "Host(`a.test`)"
ADMIN = f"{HOST} && PathPrefix(`/admin`)"
OFFICE = f"{M}m.ipAllowList.sourceRange=10.0.0.0/8, 192.0.2.7"
ALLOW = "allow=10.0.0.0/8,allow=192.0.2.7/32"
SSO = f"{M}m.forwardAuth.address=http://sso:9091/api/verify?rd=https://sso.test"
FORWARD = f"{M}m.forwardauth.address=https://auth.test/?key=hush"


def router(name, rule=HOST, **settings):
    """Return the labels of a router, by default for HTTPS."""
    settings = {"rule": rule, "entrypoints": "websecure"} | settings
    return [f"{R}{name}.{key.replace('_', '.')}={value}" for key, value in settings.items()]


@pytest.fixture
def convert(tmp_path, capfd):
    """Return the exit status, all routes and the output for a service `web` and others."""

    def call(*labels, **others):
        web = {"image": "i", "deploy": {"labels": ["traefik.enable=true", PORT, *labels]}}
        path = tmp_path / "compose.yml"
        path.write_text(json.dumps({"services": {"web": web, **others}}))
        status = run(["route", "convert", "-c", str(path)])
        out = capfd.readouterr().out
        routes = []
        for service in yaml.safe_load(out)["services"].values():
            check_routes(service["deploy"]["labels"])
            routes += " ".join(service["deploy"]["labels"].values()).split()
        assert "hush" not in out
        return status, sorted(routes), out

    return call


@pytest.mark.parametrize(
    ("labels", "routes"),
    [
        (router("r"), "a.test:80"),
        (router("r", 'Host("A.test", `b.test`)'), "a.test:80 b.test:80"),
        (router("r", f"({HOST}||Host(`b.test`))&&PathPrefix(`/x/`)"), "a.test/x:80 b.test/x:80"),
        (router("r", f"Host(`b.test`) || {ADMIN}"), "a.test/admin:80 b.test:80"),
        (router("r", entrypoints="web"), "a.test:80,http"),
        ([*router("r"), *router("p", entrypoints="web")], "a.test:80,http"),
        (
            [
                *router("r"),
                *router("p", entrypoints="web", middlewares="m"),
                f"{M}m.redirectscheme.scheme=https",
            ],
            "a.test:80",
        ),
        ([*router("r", middlewares="m@swarm"), OFFICE], f"a.test:80,{ALLOW}"),
        (
            [
                *router("r", middlewares="m"),
                SSO,
                f"{M}m.forwardauth.authResponseHeaders=Remote-User",
            ],
            "a.test:80,forward-auth=sso:9091/api/verify?rd=https://sso.test",
        ),
        (
            [
                *router("r", ADMIN, middlewares="c"),
                f"{M}c.chain.middlewares=u,s,l",
                f"{M}u.basicauth.users=me:hush",
                f"{M}s.stripprefix.prefixes=/other,/admin",
                f"{M}l.ratelimit.average=5",
                f"{M}l.ratelimit.period=10s",
            ],
            "a.test/admin:80,auth=u-users,rate=30/m,strip",
        ),
        (
            [
                *router("r"),
                "traefik.http.services.app.loadbalancer.server.scheme=h2c",
                "traefik.http.services.app.loadbalancer.sticky.cookie=true",
            ],
            "a.test:80,protocol=h2c,sticky",
        ),
        (
            [
                *router("r", middlewares="z,h"),
                "traefik.http.services.app.loadbalancer.server.scheme=https",
                f"{M}z.compress=true",
                f"{M}h.headers.stsSeconds=60",
                f"{M}h.headers.stsPreload=true",
                f"{M}h.headers.frameDeny=false",
                f"{M}h.headers.customResponseHeaders.X-A=b,http c",
            ],
            (
                "a.test:80,compress,header=strict-transport-security:max-age=60;%20preload,"
                "header=x-a:b%2Chttp%20c,protocol=https"
            ),
        ),
    ],
)
def test_equivalent_routes(convert, labels, routes):
    """For the syntax of Traefik 2 and 3."""
    assert convert(*labels)[:2] == (0, routes.split())


@pytest.mark.parametrize(
    ("settings", "labels", "reason"),
    [
        ({"middlewares": "m"}, [FORWARD], "only for http://SERVICE"),
        ({"middlewares": "m"}, [SSO, f"{M}m.forwardauth.authResponseHeaders=X-Id"], "forge"),
        ({"middlewares": "m@file"}, [OFFICE], "not defined in these files"),
        ({"middlewares": "m"}, [OFFICE, f"{M}m.ipallowlist.ipstrategy.depth=1"], "ipstrategy"),
        ({"middlewares": "m,n"}, [OFFICE, f"{M}n.ipwhitelist.sourcerange=::1"], "already sets"),
        ({"middlewares": "m"}, [f"{M}m.ipallowlist.sourcerange="], "not an IP address"),
        ({"middlewares": "m"}, [f"{M}m.basicauth.headerfield=X-User"], "forge"),
        ({"middlewares": "m"}, [f"{M}m.headers.customrequestheaders.X-User="], "x-user"),
        ({"middlewares": "m"}, [f"{M}m.chain.middlewares=m"], "circular"),
        ({"middleware": "m"}, [OFFICE], "middleware has no equivalent"),
        ({"tls_options": "mtls@file"}, [], "client certificates"),
        ({"entrypoints": "vpn"}, [], "entry points"),
        ({"service": "noop@internal"}, [], "noop@internal"),
    ],
)
def test_lost_restriction_withholds_the_route_and_those_around_it(
    convert, settings, labels, reason
):
    """The route of the whole host would serve /admin. Other hosts and paths are not affected."""
    others = [*router("b", "Host(`b.test`)"), *router("api", f"{HOST} && PathPrefix(`/api`)")]
    status, routes, out = convert(*router("r", ADMIN, **settings), *router("all"), *others, *labels)
    assert (status, routes) == (2, ["a.test/api:80", "b.test:80"])
    assert reason in out
    assert "router all for a.test: it would admit requests that router r may restrict" in out


@pytest.mark.parametrize(
    "rule",
    [
        f"{HOST} && ClientIP(`10.0.0.0/8`)",
        f"{HOST} && !PathPrefix(`/admin`)",
        f"{HOST} && Path(`/x`)",
        f"{HOST} && PathPrefix(`/x:81,http b.test`)",
        "Host(`a.test:81,http`)",
        "Host(``)",
        "HostRegexp(`.+`)",
        "PathPrefix(`/x`)",
        f"{HOST} &&",
        f"{HOST} Host(`b.test`)",
        "(" * 2000,
        " && ".join(["Host(`a.test`,`b.test`)"] * 30),
    ],
    ids=lambda rule: rule[:50],
)
def test_other_rules_get_no_route(convert, rule):
    """A route would match other requests than the rule does."""
    assert convert(*router("r", rule))[:2] == (2, [])


@pytest.mark.parametrize(
    ("guarded", "open_one", "routes"),
    [
        (router("g"), router("o", ADMIN), ["a.test/admin:80", f"a.test:80,{ALLOW}"]),
        (router("g", priority=99), router("o", ADMIN), [f"a.test:80,{ALLOW}"]),
        (router("g"), router("o", entrypoints="web", priority=99), [f"a.test:80,{ALLOW}"]),
        (router("g", f"{HOST} && Method(`POST`)"), router("o"), []),
        (router("g", "PathPrefix(`/admin`)"), router("o"), []),
    ],
)
def test_overlapping_routers(convert, guarded, open_one, routes):
    """An open route stays only where its router won in Traefik."""
    assert convert(*guarded, f"{R}g.middlewares=m", OFFICE, *open_one)[1] == routes


def test_differences_are_listed(convert):
    """They do not prevent a route."""
    labels = [*router("r", ADMIN, middlewares="m,z"), OFFICE, f"{M}z.retry.attempts=2"]
    status, routes, out = convert(*labels, *router("all"), "traefik.tcp.routers.db.rule=x")
    assert (status, routes) == (0, [f"a.test/admin:80,{ALLOW}", "a.test:80"])
    for text in ("such as /admin.php", "retry has no equivalent", "publish a port"):
        assert text in out


def test_options_of_traefik_itself_count(convert):
    """Its entry points can have any names, a private address, and middlewares."""
    command = "--entryPoints.a.address=:80 --entrypoints.a.http.redirections.entrypoint.to=b"
    command += " --entrypoints.b.address :8443 --entrypoints.b.http.middlewares=m@docker"
    command += " --entrypoints.websecure.address=10.0.0.1:443"
    environment = ["TRAEFIK_PROVIDERS_SWARM_EXPOSEDBYDEFAULT=false"]
    proxy = {"image": "t", "command": command, "ports": ["443:8443"], "environment": environment}
    hidden = {
        "image": "i",
        "expose": [80],
        "labels": router("h", "Host(`h.test`)", entrypoints="b"),
    }
    labels = [*router("r", entrypoints="a,b"), *router("private", "Host(`b.test`)"), OFFICE]
    assert convert(*labels, proxy=proxy, hidden=hidden)[:2] == (2, [f"a.test:80,{ALLOW}"])
    hidden["labels"].append("traefik.enable=true")
    assert f"h.test:80,{ALLOW}" in convert(*labels, proxy=proxy, hidden=hidden)[1]


def test_router_without_entry_points_has_only_the_default_ones(convert):
    """Those can be private."""
    command = "--entrypoints.a.address=:443 --entrypoints.b.address=:81 --entrypoints.b.asDefault"
    assert convert(f"{R}r.rule={HOST}", proxy={"image": "t", "command": command})[:2] == (2, [])


def test_existing_route_is_not_repeated(convert):
    """A service with the same route twice would be rejected."""
    status, routes, out = convert(*router("r"), "swarm.route=a.test:80")
    assert (status, routes, "already has a route" in out) == (0, [], True)
