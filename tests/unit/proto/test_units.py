"""One grammar each for durations and sizes, and the forms that older nodes get."""

import pytest

from gotext.durations import since_to_instant
from node.settings.options import parse_options
from proto.containers.logdrivers import log_settings_of
from proto.errors import InvalidError
from proto.objects import Driver
from proto.parsing.units.durations import parse_seconds
from proto.parsing.units.sizes import parse_bytes
from proto.routing.routes import parse_routes
from proto.services.autoscaling import scaling_rule
from proto.services.choices import DRAIN_DELAY
from proto.services.updatesteps import update_steps
from proto.volumes.backuplabels import parse_policy, parse_retention
from proto.volumes.replication.options import format_settings, parse_settings


@pytest.mark.parametrize("text", ["864s", "14m24s", "24s14m", "0.24h", ".01d", "+864000000µs"])
def test_every_place_reads_every_form_of_a_duration(text):
    """Each has only its own range."""
    assert {
        parse_seconds(text),
        1000 - float(since_to_instant(text, 1000)),
        DRAIN_DELAY.of({DRAIN_DELAY.label: text}),
        scaling_rule({"swarm.autoscale": f"max=2,cpu=50%,up={text}"}).up_seconds,
        update_steps({"swarm.update.steps": f"1,{text}"})[0].seconds,
        parse_routes(f"a.test:80,timeout={text}")[0].options.timeout_seconds,
        parse_retention(f"within={text}").within_seconds,
        parse_policy({"swarm.backup.max-pause": text}).limit_seconds,
        parse_settings({"size": "1g", "interval": text}).interval_seconds,
    } == {864}


@pytest.mark.parametrize(
    ("text", "hours"),
    [
        *(("0", 0), ("-0s", 0), ("1.h", 1), ("2w1.5d1h", 373), ("9999999h", 9_999_999)),
        *(("+-0", 0), ("1d0", 24), ("1d+2h", 26), ("1d-0s", 24)),
    ],
)
def test_rare_durations_keep_their_meaning(text, hours):
    """Each was accepted by one of the former parsers."""
    assert parse_seconds(text) == hours * 3600


@pytest.mark.parametrize(
    ("text", "binary", "decimal"),
    [
        *((text, 2**30, 10**9) for text in ("1g", "1GB", "1Gi", "1 GiB")),
        *((f"{2**30}{unit}", 2**30, 2**30) for unit in ("", " ", "b", "ib")),
        ("0.0078125p", 2**43, 7_812_500_000_000),
    ],
)
def test_sizes_are_decimal_only_for_logs(text, binary, decimal):
    """As in Docker."""
    assert parse_bytes(text) == parse_settings({"size": text}).size_bytes == binary
    assert log_settings_of(Driver(options={"max-size": text})).max_bytes == decimal


@pytest.mark.parametrize("parse", [parse_seconds, parse_bytes])
@pytest.mark.parametrize(
    "text",
    [
        *("", "m", "-1m", "1d-1m", "\u0661m", "1e3m", "1_0m", "1.2.3m", "inf", "1m\n", "1\x1b[2J"),
        *("9" * 31 + "m", "8" * 10_000 + ".1.1m", "1m" * 500_000, "1" + "x" * 10_000),
    ],
    ids=lambda text: ascii(text[:12]),
)
def test_bad_input_gets_a_short_error(parse, text):
    """It is safe to print."""
    with pytest.raises(InvalidError) as caught:
        parse(text)
    assert len(caught.value.message) < 500
    assert caught.value.message.isprintable()


@pytest.mark.parametrize("text", ["0.2", "200ms"])
def test_raft_tick_takes_seconds_or_a_duration(text):
    """The bare number is released."""
    assert parse_options(["--raft-tick", text]).raft_tick_seconds == 0.2


def test_a_large_max_loss_can_be_read_back():
    """A node reports the options of a left copy as texts."""
    settings = parse_settings({"size": "1g", "max-loss": "9999999h"})
    assert parse_settings(format_settings(settings)) == settings
