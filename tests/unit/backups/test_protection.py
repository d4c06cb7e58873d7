"""A target on the data's disk, and what a restored cluster resumes."""

from functools import partial

import pytest
from msgspec.structs import replace

from manager.backups import samedisk, settings
from manager.backups.problems import check_backups, find_problems
from manager.store.backup_sets import awaits_takeover, is_read_only, is_trial
from proto.errors import ConsequencesError
from proto.services.consequences import Consent, Harm
from tests.unit.backups.conftest import TARGET


def test_only_a_new_target_on_the_same_disk_needs_consent(story):
    """A script that changes the schedule of the present one goes on working."""
    cluster = story.view.require_cluster()
    story.put(replace(cluster, spec=replace(cluster.spec, refuses_harm=True)))
    with pytest.raises(ConsequencesError, match="--accept same-disk"):
        samedisk.check_consent(story.view, "/backups", ["w1"], Consent())
    samedisk.check_consent(story.view, "/backups", ["w1"], Consent().add([Harm.SAME_DISK]))
    samedisk.check_consent(story.view, "/backups", [], Consent())
    samedisk.check_consent(story.view, TARGET.url, ["w1"], Consent())


def test_target_on_the_same_disk_is_a_problem_until_another_is_mounted(story):
    """`doctor` does not call it ok."""
    for is_same in (True, False):
        story.run(partial(samedisk.record_disk, url=TARGET.url, node_id="w1", is_same=is_same))
        rules = [problem.rule for problem in find_problems(story.view, story.now)]
        assert rules == ["backup-same-disk"] * is_same
        assert ("Backups go to" in str(list(check_backups(story.view, story.now)))) != is_same


def test_restored_cluster_resumes_alerts_then_backups_and_git_only_on_request(story):
    """Backups wait for its volumes."""
    row = story.get(story.deploy_volume("db"))
    story.put(replace(row, is_awaited=True))
    story.run(partial(settings.mark_restored, is_trial=False))
    assert (is_trial(story.view), settings.may_resume(story.view)) == (False, False)
    story.put(replace(story.get(row.id), is_awaited=False))
    assert settings.may_resume(story.view)
    story.run(partial(settings.take_over, owner="second"))
    assert (is_read_only(story.view), awaits_takeover(story.view)) == (False, True)
    story.run(settings.release_deployments)
    assert not awaits_takeover(story.view)


def test_trial_resumes_nothing(story):
    """Its original goes on."""
    story.run(partial(settings.mark_restored, is_trial=True))
    assert (is_trial(story.view), settings.may_resume(story.view)) == (True, False)


def test_later_record_shows_that_the_original_still_writes(story):
    """Earlier ones may only wait for their deletion."""
    story.put(replace(story.get("cluster"), record="cluster.0040"))
    assert not settings.has_unknown_records(story.view, ["cluster.0040", "db-1.0031"])
    assert settings.has_unknown_records(story.view, ["cluster.0040", "db-1.0041"])
