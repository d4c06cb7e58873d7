"""The default limit of logs, and the advice where there is none."""

import pytest

from node.doctor.checks import NodeReadings, checks_of
from node.space.judgement import low_bytes
from proto.objects import Driver
from worker.diskspace import reserve_bytes
from worker.options.logs import log_of
from worker.runtime.api import ContainerConfig
from worker.runtime.logs.size_limits import add_default_limit, cut_threshold_bytes


@pytest.mark.parametrize(
    ("options", "same_as"),
    [
        ({}, {"max-size": "20m", "max-file": "5"}),
        ({"format": "json"}, {"format": "json", "max-size": "20m", "max-file": "5"}),
        ({"max-file": "1"}, {"max-size": "20m", "max-file": "1"}),
        ({"max-file": "9"}, {"max-size": "20m", "max-file": "9"}),
        ({"max-size": "1g"}, {"max-size": "1g"}),
        ({"max-size": "-1"}, {}),
    ],
)
def test_the_default_fills_in_what_a_user_has_not_chosen(options, same_as):
    """It means the same as the options."""
    found = add_default_limit(log_of(Driver(options=options)))
    wanted = log_of(Driver(options=same_as))
    for field in ("max_bytes", "files_max", "json"):
        assert getattr(found, field) == getattr(wanted, field)


@pytest.mark.parametrize("total", [400 << 20, 2 << 30, 40 << 30, 4000 << 30])
def test_logs_are_cut_after_the_warning_and_before_builds_fail(total):
    """On a disk of any size."""
    assert reserve_bytes(total) < cut_threshold_bytes(total) < low_bytes(total)


@pytest.mark.parametrize(("options", "grade"), [({}, "advice"), ({"max-size": "-1"}, "ok")])
def test_doctor_advises_rotation(options, grade):
    """Unless a user has turned it off."""
    log = log_of(Driver(options=options))
    running = (ContainerConfig(id="c", name="web", layers=(), argv=("true",), log=log),)
    checks = checks_of(NodeReadings(running=running))
    assert [check.grade for check in checks if check.topic == "disk"] == [grade]
