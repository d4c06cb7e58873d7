"""What holds for every test."""

import contextlib
import gc
import glob
import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

# No test asserts a time: on a busy machine an example may take as long as it likes.
settings.register_profile("house", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("house")

# A shell's background job ignores SIGINT, and so would every client that a test interrupts.
signal.signal(signal.SIGINT, signal.default_int_handler)

# By default Python looks for cycles after every 700 new objects, among millions that stay.
gc.set_threshold(50_000, 10, 10)

# Where a suite counts tests, and keeps the logs of failed ones. A nested pytest adds to neither.
OUTCOMES = os.environ.pop("SWARM_TEST_OUTCOMES", "")
LOGS = os.environ.pop("SWARM_TEST_LOGS", "")


def record_outcome(report):
    """Append the outcome of a test, or of a file that was not collected, to `OUTCOMES`."""
    if OUTCOMES and (not report.passed or report.when == "call"):
        with Path(OUTCOMES).open("a") as file:
            print(report.outcome, report.nodeid, file=file)
    if OUTCOMES and report.failed:
        # pytest shows it only when the suite ends, which can be an hour later.
        with Path(OUTCOMES).with_suffix(".failures").open("a", errors="backslashreplace") as file:
            print(report.nodeid, report.longreprtext, sep="\n", file=file)


pytest_collectreport = pytest_runtest_logreport = record_outcome


def pytest_collection_finish():
    """Exempt the loaded modules and the collected tests from later searches for cycles."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Keep the logs of all daemons when a test fails, if SWARM_TEST_LOGS names a directory."""
    report = yield
    if LOGS and report.failed:
        kept = Path(LOGS) / "".join(c if c.isalnum() else "_" for c in item.nodeid)[-120:]
        # The labs of parallel tests may be removed meanwhile, which `Path.glob` would not survive.
        patterns = ("/var/lib/swarm-lab/*/*/*.log", f"{tempfile.gettempdir()}/swt-*/*.log")
        for log in (Path(name) for text in patterns for name in glob.glob(text)):  # noqa: PTH207
            target = kept / log.parent.parent.name / log.parent.name / log.name
            target.parent.mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(log, target)
    return report
