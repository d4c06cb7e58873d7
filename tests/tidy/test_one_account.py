"""Stops, the parsing of messages, and the old records of data each have one owner."""

import re

import pytest

from tests.support.packages import ROOT
from tests.tidy.test_house import tracked

_STATUS_TEXT = r"(?:update_status|task\.status|\bstatus)\.(?:message|err)\b"


@pytest.mark.parametrize(
    ("pattern", "owners"),
    [
        (
            rf"{_STATUS_TEXT}\.(?:startswith|endswith|partition|split)| in [\w.]*{_STATUS_TEXT}:",
            # The second shortens the message of a certificate.
            {"proto/services/oldmessages.py", "engine/proxy/certificates.py"},
        ),
        (r"\bparse_closed_ports\(", {"proto/services/oldmessages.py"}),
        (
            r"desired_state=(?:TaskState\.(?:SHUTDOWN|REMOVE)|desired\b)",
            {
                "manager/store/tasks/stops.py",
                "manager/orchestrator/draft.py",  # new tasks
                "manager/orchestrator/replacing/handover.py",  # only counted, never stored
                "worker/task/shutdown.py",  # the host's own shutdown
            },
        ),
        (r"draft\.want\(", set()),
        (
            r"draft\.(?:create|release)\(",
            {
                "manager/orchestrator/replacing/procedure.py",
                # The first task of a slot.
                *(f"manager/orchestrator/modes/{n}.py" for n in ("globally", "jobs", "replicated")),
            },
        ),
        (r"\.left_data\b|\.homes\b|\bLeftData\(", {"manager/store/migrations/bindings.py"}),
    ],
)
def test_only_the_owners_do_it(pattern, owners):
    """The definitions of stored objects do not count."""
    exempt = "proto/objects/"
    paths = tracked(*(f"{p}/*.py" for p in ("manager", "engine", "proto", "scheduler", "worker")))
    names = (path.relative_to(ROOT).as_posix() for path in paths)
    found = {
        name
        for name in names
        if not name.startswith(exempt)
        for line in (ROOT / name).read_text().splitlines()
        if not line.lstrip().startswith("from ") and re.search(pattern, line)
    }
    assert found == owners
