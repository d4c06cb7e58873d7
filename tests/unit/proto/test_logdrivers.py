"""Log drivers and their options, as a service names them."""

import pytest

from proto.containers.logdrivers import LogSettings, log_settings_of
from proto.errors import InvalidError
from proto.objects import Driver


@pytest.mark.parametrize(
    ("driver", "expected"),
    [
        (None, LogSettings()),
        (Driver(name="none"), LogSettings(driver="none")),
        (Driver(options={"tag": "x", "mode": "non-blocking"}), LogSettings(tag="x")),
        (
            Driver(name="json-file", options={"max-size": "10m", "max-file": "3"}),
            LogSettings(max_bytes=10_000_000, files_max=3),
        ),
        (Driver(name="json-file", options={"max-size": "1.5kB"}), LogSettings(max_bytes=1500)),
        (Driver(name="json-file", options={"max-size": "-1"}), LogSettings()),
        (Driver(options={"env": "A,,B", "labels": ""}), LogSettings(env=("A", "B"))),
        (
            Driver(name="local", options={"max-file": "2"}),
            LogSettings(driver="local", max_bytes=20_000_000, files_max=2),
        ),
    ],
)
def test_options(driver, expected):
    """Sizes are decimal, as Docker reads them."""
    assert log_settings_of(driver) == expected


@pytest.mark.parametrize(
    ("driver", "sentence"),
    [
        (
            Driver(name="splunk"),
            'logging driver "splunk" is not available: the supported drivers are fluentd, gelf',
        ),
        (Driver(name="local", options={"tag": "x"}), "unknown log opt 'tag' for local log driver"),
        (Driver(name="syslog", options={"max-size": "1m"}), "unknown log opt 'max-size' for sysl"),
        (Driver(name="syslog", options={"syslog-address": "log:514"}), "in form proto://address"),
        (Driver(name="syslog", options={"syslog-address": "udp://log:x"}), "is not an address"),
        (Driver(name="syslog", options={"syslog-facility": "local8"}), "is not a facility"),
        (Driver(name="syslog", options={"syslog-format": "new"}), "'new' is not rfc3164"),
        (Driver(name="gelf"), "gelf-address is a required parameter"),
        (Driver(name="gelf", options={"gelf-address": "udp://log"}), "use udp://host:port"),
        (
            Driver(
                name="gelf",
                options={"gelf-address": "tcp://log:1", "gelf-compression-type": "gzip"},
            ),
            "gelf-compression-type is only for udp://",
        ),
        (
            Driver(
                name="gelf",
                options={"gelf-address": "udp://log:1", "gelf-compression-level": "10"},
            ),
            "'10' is not a number from -1 to 9",
        ),
        (Driver(name="fluentd", options={"fluentd-address": "udp://log"}), "use host:port"),
        (Driver(name="fluentd", options={"fluentd-request-ack": "yes"}), "is not true or false"),
        (Driver(options={"max-sise": "1m"}), "unknown log opt 'max-sise'"),
        (Driver(options={"mode": "x"}), "logging mode not supported: x"),
        (Driver(options={"max-size": "big"}), "'big' is not a valid size"),
        (Driver(options={"max-size": "0"}), "'0' is not a valid size"),
        (
            Driver(options={"max-size": "1m", "max-file": "0"}),
            "is not a positive integer",
        ),
        (
            Driver(options={"max-size": "1m", "max-file": "two"}),
            "is not a positive integer",
        ),
        (Driver(options={"labels-regex": "("}), "log opt labels-regex: "),
        (Driver(options={"env-regex": "(A"}), "is not a valid regular expression: missing"),
    ],
)
def test_bad_options(driver, sentence):
    """What there is not is refused with a sentence that names it."""
    with pytest.raises(InvalidError, match=sentence):
        log_settings_of(driver)


def test_details_are_the_containers_own_values():
    """A name that the container lacks is left out; a variable wins over a label, as in Docker."""
    settings = LogSettings(env=("A", "NONE", "X"), labels=("team", "none", "X"))
    found = settings.details(("A=1=2", "B=3", "X=env", "NONE"), {"team": "x", "X": "label"})
    assert found == (("A", "1=2"), ("X", "env"), ("team", "x"))


def test_details_may_be_chosen_by_patterns():
    """A pattern may match anywhere in a name, and none takes long, whoever chose the names."""
    settings = LogSettings(env=("A",), env_regex="^(O+)+S_", labels_regex="team")
    found = settings.details(("A=1", "OS_X=2", "XOS_=3", f"{'O' * 100}=4"), {"my.team": "x"})
    assert found == (("A", "1"), ("OS_X", "2"), ("my.team", "x"))


@pytest.mark.parametrize(
    ("name", "options", "expected"),
    [
        ("syslog", {}, ("unixgram", "/dev/log", 0)),
        ("syslog", {"syslog-address": "udp://log"}, ("udp", "log", 514)),
        ("syslog", {"syslog-address": "tcp+tls://[::1]:6514"}, ("tcp+tls", "::1", 6514)),
        ("syslog", {"syslog-address": "unix:///run/log"}, ("unix", "/run/log", 0)),
        ("gelf", {"gelf-address": "udp://log:12201"}, ("udp", "log", 12201)),
        ("fluentd", {}, ("tcp", "127.0.0.1", 24224)),
        ("fluentd", {"fluentd-address": "log:1"}, ("tcp", "log", 1)),
        ("fluentd", {"fluentd-address": "unix:///run/fluent"}, ("unix", "/run/fluent", 0)),
        ("journald", {}, ("unixgram", "/run/systemd/journal/socket", 0)),
    ],
)
def test_where_output_is_sent(name, options, expected):
    """The node keeps a part of it as well."""
    settings = log_settings_of(Driver(name=name, options=options))
    target = settings.target
    assert (target.transport, target.address, target.port) == expected
    assert (settings.driver, settings.max_bytes, settings.files_max) == (name, 20_000_000, 5)


def test_regular_expression_cannot_hold_up_the_daemon():
    """The same one is fine with names of a usual length."""
    settings = log_settings_of(Driver(options={"env-regex": "^APP|[a-d][a-h]{999}!"}))
    assert settings.details(["APP_MODE=1", "PATH=/"], {}) == (("APP_MODE", "1"),)
    with pytest.raises(InvalidError, match="too complex"):
        settings.details(["a" * 100_000 + "=1"], {})
    with pytest.raises(InvalidError, match="more than 2000 characters"):
        log_settings_of(Driver(options={"labels-regex": r"\pL" * 1000}))
