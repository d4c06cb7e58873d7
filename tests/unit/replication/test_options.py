"""The options of the driver."""

import pytest

from proto.errors import InvalidError
from proto.volumes.replication.options import format_settings, parse_settings


def test_options_are_written_so_that_they_read_the_same():
    """Spellings differ, and values stay."""
    settings = parse_settings(
        {"size": " 1.5GiB", "interval": "1m", "max-loss": "2m", "copies": "3"}
    )
    options = format_settings(settings)
    assert options == {"size": "1536M", "copies": "3", "interval": "60s", "max-loss": "120s"}
    assert parse_settings(options) == settings
    assert parse_settings({"max-loss": "none"}, settings).max_loss_seconds is None


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({}, "needs the option size"),
        ({"size": "20"}, "use 256M to 15T"),
        ({"size": "1G", "copies": "0"}, "use 1 to 5"),
        ({"size": "1G", "interval": "0s"}, "use 1s to 1h"),
        ({"size": "1G", "max-loss": "10s"}, "at least 17s"),
        ({"size": "1G", "maxloss": "30s"}, "max-loss"),
    ],
)
def test_invalid_option_is_named(options, message):
    """A misspelt one gets a suggestion."""
    with pytest.raises(InvalidError, match=message):
        parse_settings(options)
