"""The grammar of the labels with routes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto.errors import InvalidError
from proto.routing.routes import (
    ROUTES_MAX,
    Route,
    RouteOptions,
    check_routes,
    option_words,
    parse_routes,
    read_routes,
    with_routes,
)

SHOP = Route(host="shop.example.com", port=8000)
API = Route(host="shop.example.com", path="/api", port=81)


@pytest.mark.parametrize(
    ("text", "routes"),
    [
        ("shop.example.com:8000", (SHOP,)),
        ("\ufeff Shop.Example.COM.:8000\r\n", (SHOP,)),
        ("shop.example.com/:8000", (SHOP,)),
        ("shop.example.com/api/:81", (API,)),
        ("shop.example.com:81/api", (API,)),
        ("shop.example.com:8000, shop.example.com/api:81", (SHOP, API)),
        ("shop.example.com:8000\nshop.example.com/api:81\n", (SHOP, API)),
        ("*.example.com:1", (Route(host="*.example.com", port=1),)),
        ("", ()),
    ],
)
def test_spellings(text, routes):
    """Case, separators and the place of the path do not matter."""
    assert parse_routes(text) == routes


def test_options_belong_to_the_route_before_them_and_are_shown_again():
    """Every option is used once."""
    words = (
        *("allow=10.0.0.0/8", "allow=2001:db8::/32", "auth=users", "cert=chain", "http"),
        *("internal", "key=key", "protocol=grpc", "rate=600/m", "sticky", "strip"),
        *("timeout=300s", "weight=0"),
    )
    first, second = parse_routes(f"a.test:1,{','.join(words)} b.test:2, issuer=cluster")
    assert first.options == RouteOptions(
        is_sticky=True,
        timeout_seconds=300,
        allowed=("10.0.0.0/8", "2001:db8::/32"),
        rate=600,
        rate_seconds=60,
        auth="users",
        certificate="chain",
        key="key",
        allows_http=True,
        strips_path=True,
    )
    assert (option_words(first), option_words(second)) == (words, ("issuer=cluster",))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("shop.example.com", "write HOST"),
        ("https://shop.example.com:80", "write HOST"),
        ("a.test:0", "the port is"),
        ("a.test:65536", "the port is"),
        ("a_b.test:80", "not a DNS name"),
        ("a.*.test:80", "not a DNS name"),
        (":80", "not a DNS name"),
        ("bücher.test:80", "Punycode"),
        ("\u212a.test:80", "Punycode"),
        ("192.0.2.1:80", "IP address"),
        ("a.test/a/../b:80", "the path must be"),
        ("a.test//a:80", "the path must be"),
        ("a.test/a%2fb:80", "the path must be"),
        ("a.test/api/*:80", "the path must be"),
        ("a.test:80,stiky", "did you mean sticky"),
        ("a.test:80,sticky,sticky", "given twice"),
        ("a.test:80,allow=fe80::1%eth0#", "not an IP address"),
        ("a.test:80,allow=10.0.0.0/8,192.168.0.0/16", "repeat allow="),
        ("a.test:80,allow=", "not an IP address"),
        ("a.test:80,rate=5/d", "use a rate"),
        ("a.test:80,timeout=5", "use a duration"),
        ("a.test:80,weight=257", "from 0 to 256"),
        ("a.test:80,redirect=A.test", "own host"),
        ("a.test:80,redirect=*.b.test", "name one host"),
        ("a.test:80,header=X:a%0Ab", "printable ASCII"),
        ("a.test:80,header=Content-Length:1", "cannot be set"),
        ("a.test:80,header=X:1,header=x:2", "given twice"),
        ("a.test:80,key=k", "needs option cert"),
        ("a.test:80\n  server evil 10.0.0.1:22", "unknown option"),
        (" ".join(f"h{i}.test:{i + 1}" for i in range(17)), "more than 16 different ports"),
        ("a.test:80 a.test:81", "twice"),
        (" ".join(f"h{i}.test:1" for i in range(ROUTES_MAX + 1)), "more than 1000"),
    ],
    ids=lambda text: text[:30],
)
def test_errors_name_the_cause(text, message):
    """Nothing invalid is ignored."""
    with pytest.raises(InvalidError, match=message):
        check_routes({"swarm.route": text})


def test_a_password_in_place_of_a_secret_is_not_repeated():
    """Errors reach logs and terminals."""
    with pytest.raises(InvalidError, match="name of a secret") as caught:
        parse_routes("a.test:80,auth=alice:hunter2")
    assert "hunter2" not in caught.value.message


def test_an_invalid_label_leaves_the_others():
    """A label with a similar name is not ours."""
    labels = {"swarm.route.a": "?", "swarm.route.b": "shop.example.com:8000", "swarm.router": "x"}
    routes, errors = read_routes(labels)
    assert (routes, len(errors)) == ((SHOP,), 1)


@given(
    st.text("ab.*/:,=%#\"'\\$ \n\x001-{", max_size=30), st.sampled_from(["", "a.b", "a.b:1,auth="])
)
def test_no_special_character_survives(text, start):
    """Parsed routes are written into the proxy's configuration."""
    for route in read_routes({"swarm.route": start + text + ":1"})[0]:
        assert not set("\"'\\$#%{ \n\x00") & set(route.name + "".join(option_words(route)))


def test_flags_change_the_labels():
    """An added route replaces its namesake in any label."""
    labels = {
        "team": "x",
        "swarm.route.a": "a.test:1,sticky b.test/x:2",
        "swarm.route.c": "c.test:3",
    }
    assert with_routes(labels, ["A.test:4", "d.test:5,http"], ["c.test"]) == {
        "team": "x",
        "swarm.route.a": "b.test/x:2",
        "swarm.route": "A.test:4 d.test:5,http",
    }
    with pytest.raises(InvalidError, match="has no route"):
        with_routes(labels, [], ["b.test"])
