"""Settings of a service that are labels."""

import pytest

from proto.errors import InvalidError
from proto.services.choices import DRAIN_DELAY, PUBLISH_ADDRESS, check_choices
from proto.services.dependencies import DEPENDS_ON, Condition, dependencies_of, dependencies_text


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("10s", 10), ("1m30s", 90), ("250ms", 0.25), ("1.5s", 1.5), ("2h", 7200), ("0s", 0)],
)
def test_a_period_is_written_as_docker_writes_durations(text, seconds):
    """With units, the largest first."""
    labels = {DRAIN_DELAY.label: text}
    check_choices(labels)
    assert DRAIN_DELAY.of(labels) == seconds


@pytest.mark.parametrize("text", ["", "10", "-1s", "soon", "25h", "1s1", "9" * 400 + "h"])
def test_what_is_no_period_is_refused(text):
    """A service that was stored before there was such a label has the default."""
    labels = {DRAIN_DELAY.label: text}
    with pytest.raises(InvalidError, match="use a duration of at most 86400 seconds, such as 10"):
        check_choices(labels)
    assert DRAIN_DELAY.of(labels) == 0


@pytest.mark.parametrize("text", ["db=ready", "db=", "=healthy", "db healthy", "a,,b", ","])
def test_what_is_no_dependency_is_refused(text):
    """A service that was stored before there was such a label waits for nobody by it."""
    labels = {DEPENDS_ON: text}
    with pytest.raises(InvalidError, match="such as db=healthy,cache=started"):
        check_choices(labels)
    assert all(condition is Condition.ORDER for condition in dependencies_of(labels).values())


def test_dependencies_are_written_as_they_are_read():
    """Spaces do not matter."""
    found = dependencies_of({DEPENDS_ON: "db=healthy, cache"})
    assert found == {"db": Condition.HEALTHY, "cache": Condition.ORDER}
    assert dependencies_text(found) == "db=healthy,cache"


def test_an_address_is_one_of_ipv4():
    """All addresses are the same as none."""
    for text, address in (("127.0.0.1", "127.0.0.1"), ("0.0.0.0", ""), ("", "")):
        labels = {PUBLISH_ADDRESS.label: text}
        check_choices(labels)
        assert PUBLISH_ADDRESS.of(labels) == address
    for text in ("::1", "localhost", "127.0.0.1:80", "1.2.3.4 }"):
        with pytest.raises(InvalidError, match="use an IPv4 address"):
            check_choices({PUBLISH_ADDRESS.label: text})
