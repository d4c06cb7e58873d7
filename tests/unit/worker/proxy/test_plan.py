"""The pure parts of the proxy: what is let into HAProxy, and in which order it changes."""

import re

import msgspec
import pytest

from proto.routing.proxy import (
    Backend,
    HostCertificate,
    ProxyRoute,
    ProxyState,
    RouteCounters,
    Server,
)
from proto.routing.routes import RouteOptions
from worker.proxy import accesslog, config, maps, plan, pools
from worker.proxy.counters import Row, Tally
from worker.proxy.target import Endpoint, Target, certificate_of, target_of

WEB = Backend(service_id="web", service_name="web", port=80)
SHOP = ProxyRoute(host="shop.test", backends=(WEB,))


def servers(count, start=0):
    """Return tasks with addresses of their own."""
    numbers = range(start, start + count)
    return tuple(Server(task_id=f"t{i}", address="240.0.0.1", port=1 + i) for i in numbers)


def target(*routes, **tasks):
    """Return the target for routes, and for the servers of each service."""
    state = ProxyState(
        routes={route.name: route for route in routes},
        servers={(service, 80): given for service, given in tasks.items()},
    )
    return target_of(state, Target())


def verbs(commands):
    """Return the first two words of each command."""
    return [" ".join(command.split()[:2]) for command in commands]


@pytest.mark.parametrize(
    "fields",
    [
        {"host": "a.test\n  bind :22"},
        {"host": "a.test\n"},
        {"path": "/a;shutdown frontend https"},
        {"path": "/a:b"},
        {"options": RouteOptions(allowed=("fe80::1%\nx",))},
        {"options": RouteOptions(rate=1, rate_seconds=7)},
    ],
)
def test_unsafe_route_is_left_out_and_named(fields):
    """Managers check routes too, but the node does not rely on that."""
    result = target(SHOP, ProxyRoute(**{"host": "a.test"} | fields))
    assert (list(result.routes), len(result.problems)) == (["shop.test"], 1)


def test_edge_relays_over_http2_only_from_haproxy_3():
    """With 2.8, which no suite has, that breaks gRPC streams and loses lines of the access log."""
    wanted = target(SHOP, web=servers(1))
    text = config.render(wanted, plan.fresh_layout(wanted, ""), config.Surroundings())
    before_3 = re.sub(r"(?s)\.if version_atleast\(3\.0\).*?\.endif", "", text)
    assert "use-server h2" in text
    assert "use-server h2" not in before_3


def test_unsafe_users_are_left_out():
    """A quote or a line break would end the word."""
    users = (("a'b", "x" * 13), ("c\nd", "x" * 13), ("e", "x" * 13 + "'"), ("ok", "x" * 13))
    wanted = target(ProxyRoute(host="a.test", users=users))
    text = config.render_users(
        wanted.routes["a.test"], plan.fresh_layout(wanted, ""), is_rejected=False
    )
    assert text == "userlist users_r0\n    user 'ok' password 'xxxxxxxxxxxxx'\n"


def test_only_pem_blocks_of_a_certificate_reach_the_socket():
    """An empty line would end the payload, and the rest would be commands."""
    chain = "-----BEGIN CERTIFICATE-----\nAAAA\n\nAAAA\n-----END CERTIFICATE-----\n\nquit\n"
    key = "-----BEGIN PRIVATE KEY-----\nBBBB\n-----END PRIVATE KEY-----"
    loaded = certificate_of(HostCertificate(host="a.test", chain_pem=chain, key_pem=key))
    assert "\n\n" not in loaded.pem
    assert "quit" not in loaded.pem
    assert "BBBB" not in repr(loaded)
    assert certificate_of(HostCertificate(host="a.test", chain_pem=chain, key_pem="")) is None


@pytest.mark.parametrize(
    ("weight", "few", "many"), [(1, 1, 50), (1, 50, 1), (50, 3, 7), (99, 1, 9)]
)
def test_share_of_a_service_follows_its_weight(weight, few, many):
    """HAProxy's weights end at 256, which must not inflate a small share on many tasks."""
    backends = (
        msgspec.structs.replace(WEB, weight=100 - weight),
        Backend(service_id="next", service_name="next", port=80, weight=weight),
    )
    route = ProxyRoute(host="a.test", backends=backends)
    canaries = servers(many, start=few)
    endpoints = target(route, web=servers(few), next=canaries).routes["a.test"].servers.values()
    tasks = {server.task_id for server in canaries}
    share = sum(e.weight for e in endpoints if e.task_id in tasks) / sum(
        e.weight for e in endpoints
    )
    assert share == pytest.approx(weight / 100, abs=0.003)
    assert max(endpoint.weight for endpoint in endpoints) == 256


def test_servers_are_added_before_the_maps_change_and_disabled_after():
    """In any other order a request could find no server. The same target again changes nothing."""
    layout = plan.fresh_layout(target(SHOP, web=servers(1)), "")
    wanted = target(SHOP, ProxyRoute(host="shop.test", path="/a"), web=servers(1, start=1))
    planned = plan.plan_routes(layout, wanted)
    assert verbs(planned.commands) == [
        *("add server", "enable health", "enable server") * 2,
        *("set map", "add map", "add map", "add map", "set map"),
        *("disable server",) * 2,
    ]
    assert planned.is_complete
    assert plan.plan_routes(planned.layout, wanted).commands == []


def test_process_without_pools_gets_no_command_for_them():
    """One of version 0.2.0 is changed in place until its successor runs."""
    layout = plan.fresh_layout(target(SHOP, web=servers(1)), "")
    del layout.maps[maps.TURNS], layout.servers["r0.pool"]
    for start in (1, 2):
        planned = plan.plan_routes(layout, target(SHOP, web=servers(1, start)))
        assert [command.split()[2][:3] for command in planned.commands] == ["r0/"] * 4
        layout = planned.layout


@pytest.mark.parametrize("weights", [(256,), (256, 256), (1, 256), (256, 3, 256, 90, 2, 255)])
def test_turns_give_each_server_its_share(weights):
    """The parts that a server keeps and gets add up to its weight."""
    endpoints = {f"s{i}": Endpoint("t", "", False, weight) for i, weight in enumerate(weights)}
    parts = dict.fromkeys(endpoints, 0)
    for turn in pools.plan_turns(endpoints):
        name, kept, other = turn.split(":") if ":" in turn else (turn, 0, turn)
        parts[name] += int(kept)
        parts[other] += pools.TURN_PARTS - int(kept)
    expected = [weight / sum(weights) * sum(parts.values()) for weight in weights]
    assert list(parts.values()) == pytest.approx(expected, abs=len(weights))


def test_task_at_another_address_needs_a_reload():
    """Pooled connections would still lead to the old one."""
    layout = plan.fresh_layout(target(SHOP, web=servers(1)), "")
    moved = (Server(task_id="t0", address="240.0.0.2", port=1),)
    assert not plan.plan_routes(layout, target(SHOP, web=moved)).is_complete


def test_reload_is_due_when_disabled_servers_pile_up():
    """They are never deleted from a running process."""
    layout = plan.fresh_layout(target(SHOP, web=servers(plan.DISABLED_SERVERS_MAX + 1)), "")
    assert not plan.is_worn(layout)
    layout = plan.plan_routes(layout, target(SHOP)).layout
    assert plan.is_worn(layout)
    assert plan.plan_routes(layout, target(SHOP)).is_complete
    many = servers(plan.CLUTTER_MAX * plan.DISABLED_SERVERS_MAX + 1)
    layout = plan.plan_routes(plan.fresh_layout(target(SHOP, web=many), ""), target(SHOP)).layout
    assert not plan.plan_routes(layout, target(SHOP)).is_complete


def test_request_in_flight_is_not_counted_for_the_proxy_later():
    """A server counts a response when it begins, and its backend when it ends."""
    layout = plan.fresh_layout(target(SHOP, web=servers(1)), "")
    served = Row("r0", next(iter(layout.servers["r0"])), 0, 2, 1, 0.5)
    tally = Tally()
    first = tally.advance([served, Row("r0", "BACKEND", 1, 1, 0, 0)], layout)
    assert first == [RouteCounters("shop.test", "t0", 2, 1, 1.0)]
    assert tally.advance([served, Row("r0", "BACKEND", 0, 2, 1, 0)], layout) == []


def test_failure_in_a_pool_counts_once():
    """A close is a retry, a timeout is a failure, and a reset is both."""
    layout, tally = plan.fresh_layout(target(SHOP, web=servers(1)), ""), Tally()
    (name,) = layout.servers["r0.pool"]
    for retries, failed in ((1, 0), (1, 1), (2, 2)):
        row = Row("r0.pool", name, 0, failed, failed, 0, failures=failed, retries=retries)
        assert tally.advance([row], layout) == [RouteCounters("shop.test", "t0", 1, 1, 0)]


def test_reset_after_a_refusal_is_no_error():
    """It may come a reading later than the 413. An older 4xx excuses nothing."""
    layout, tally = plan.fresh_layout(target(SHOP, web=servers(1)), ""), Tally()
    (name,) = layout.servers["r0"]

    def read(refusals, resets):
        fields = {"refusals": refusals, "resets": resets}
        task = Row("r0", name, 0, refusals + resets, 2 * resets, 0, failures=resets, **fields)
        found = tally.advance([task, Row("r0", "BACKEND", 0, refusals, resets, 0)], layout)
        return [(row.requests, row.errors) for row in found]

    assert [read(3, 1), read(3, 2), read(3, 2), read(3, 3)] == [[(3, 0)], [], [], [(2, 2)]]


def test_full_access_log_is_moved_and_its_writer_goes_on(tmp_path):
    """HAProxy keeps its descriptor."""
    path = tmp_path / accesslog.NAME
    with path.open("ab", buffering=0) as writer:
        for line in (b"one\n", b"two\n", b"new\n"):
            writer.write(line)
            accesslog.rotate(path, bytes_max=8)
    assert (path.read_text(), (tmp_path / "access.log.1").read_text()) == ("new\n", "one\ntwo\n")


@pytest.mark.parametrize(
    ("fields", "waiting"), [({}, 2), ({"answered": 1}, 0), ({"upgrades": 1}, 0)]
)
def test_requests_wait_only_at_a_task_that_has_answered_none(fields, waiting):
    """Elsewhere they are slow requests, streams or tunnels."""
    layout = plan.fresh_layout(target(SHOP, web=servers(1)), "")
    row = Row("r0", next(iter(layout.servers["r0"])), 2, 0, 0, 0, **fields)
    assert sum(found.waiting for found in Tally().advance([row], layout)) == waiting
