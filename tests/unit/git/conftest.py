"""The cluster in memory with the teams of alice and bob, and the leader's steps for git."""

import pytest

from manager.alerts.rules.following import find_git_problems
from manager.alerts.situation import Facts, Situation
from manager.control.stacks.revisions import Origin
from manager.git import deployments, polls, settings
from manager.git.commits import CommitSteps
from manager.store.git_sources import get_source, list_deployments
from proto.deployments.gitwire import CommitResult, FollowChange, JobOutcome
from tests.unit.access.conftest import world
from tests.unit.access.test_stacks import deployment

__all__ = ["world"]

URL = "https://git.test/app.git"


class Leader:
    """Does for the stack `app` what the API and the controller do."""

    def __init__(self, world):
        self.world = world

    def source(self, stack="app"):
        """Return what a stack follows."""
        return get_source(self.world.view, stack)

    def rows(self, stack="app"):
        """Return the deployments, the newest first."""
        return list_deployments(self.world.view, stack)

    def states(self, stack="app"):
        """Return the commit and the state of each deployment, the oldest first."""
        return [(row.commit, row.state) for row in reversed(self.rows(stack))]

    def list_alerts(self):
        """Return the conditions that hold."""
        return list(find_git_problems(Situation(self.world.view, Facts(), 0.0)))

    async def follow(self, by="alice", **change):
        """Follow, or change the settings."""
        await self.world.as_(by).transact(
            lambda tx: settings.follow(
                tx, "app", FollowChange(**change), self.world.rng, lambda: ("private", "public")
            )
        )

    async def poll(self, main="", error="", **features):
        """Record a poll that has found the default branch, and some below `feature/`."""
        refs = {"HEAD": main} | {f"refs/heads/feature/{k}": v for k, v in features.items()}
        found, source = polls.Poll({} if error else refs, error), self.source()
        await self.world.store.update(
            lambda tx: polls.record_poll(tx, source, found, self.world.rng)
        )

    async def apply(self, row=None, wanted=None):
        """Deploy a commit with its stack's account; by default the newest one of `app`."""
        row = row or self.rows()[0]
        source = self.source(row.stack)
        account = self.world.view.accounts.get(source.account_id).name
        await self.world.as_(account, source.collection).stacks.deploy(
            wanted or deployment(row.stack, secret=f"{row.stack}_key", env=(f"C={row.commit}",)),
            Origin(account, deployment_id=row.id),
            steps=CommitSteps(row.id, CommitResult(fingerprint=row.commit)),
        )

    async def finish(self, error="", **options):
        """End the newest deployment."""
        row, outcome = self.rows()[0], JobOutcome(error=error)
        await self.world.store.update(lambda tx: deployments.finish(tx, row.id, outcome, **options))

    async def push(self, commit, **features):
        """Poll, deploy and finish."""
        await self.poll(commit, **features)
        await self.apply()
        await self.finish()


@pytest.fixture
async def leader(world):
    """Alice's stack `app` follows a repository, which has not been polled yet."""
    made = Leader(world)
    await made.follow(url=URL, token="sesame")
    return made
