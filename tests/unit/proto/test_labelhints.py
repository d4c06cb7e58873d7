"""Warnings about misspelt labels, and the durations in labels."""

import pytest

from manager.access.allowlist import LABELS
from manager.control.specs.advice import warnings_about
from proto.objects import Mount
from proto.parsing.units.durations import read_seconds
from proto.services import labelhints
from proto.services.choices import UPDATE_POLL
from proto.volumes.backuplabels import parse_policy
from tests.unit.access.conftest import spec_of


@pytest.mark.parametrize(
    ("kind", "label", "hint"),
    [
        ("volume", "Swarm.Backup.Method", "did you mean swarm.backup.method?"),
        ("volume", "swarm.backups.method", "did you mean swarm.backup.method?"),
        ("volume", "swarm_backup_keep", "did you mean swarm.backup.keep?"),
        ("volume", "swram.backup", "did you mean swarm.backup?"),
        ("volume", "swarm.volume.writer", "did you mean swarm.volume.writers?"),
        ("service", "swarm.job.timezone", "did you mean swarm.job.zone?"),
        ("service", "swarm.backup.dump", "is a label of a volume"),
        ("container", "swarm.update.poll", "(deploy.labels in a compose file)"),
        ("node", "swarm.bilder", "did you mean swarm.builder?"),
    ],
)
def test_label_without_effect_gets_a_hint(kind, label, hint):
    """It is misspelt, or on the wrong object."""
    (warning,) = labelhints.warn_of_labels([label], kind, "it")
    assert warning.endswith(hint)


def test_correct_and_foreign_labels_get_no_warning():
    """Other programs use the prefix too."""
    labels = ["swarm.route.admin", "swarm.priority", "swarmpit.service", "swarm.team", "backup"]
    assert list(labelhints.warn_of_labels(labels, "service", "it")) == []


def test_all_labels_are_known():
    """Add a new one to `proto/services/labelhints.py`."""
    known = {f"swarm.{name}" for names in labelhints._NAMES.values() for name in names.split()}
    assert LABELS.keys() ^ known == {
        "swarm.ip",
        "swarm.ip6",
        "swarm.worker.",
        "swarm.build.cache.v1",
    }


def test_service_warns_of_the_labels_of_its_volumes():
    """This also covers stack files."""
    mount = Mount(source="db", target="/data", volume_labels={"swarm.backups": "false"})
    assert warnings_about(spec_of(mounts=(mount,))) == [
        'volume db has the label "swarm.backups", which has no effect: did you mean swarm.backup?'
    ]


def test_long_durations_take_days_and_weeks():
    """A number alone is no duration."""
    found = [read_seconds(text) for text in ("1w", "1d12h", "1.5d", "90s", "7", "d", "")]
    assert found == [604_800, 129_600, 129_600, 90, None, None, None]
    assert parse_policy({"swarm.backup.keep": "within=7d"}).retention.within_seconds == 604_800
    assert UPDATE_POLL.of({UPDATE_POLL.label: "1d"}) == 86_400
