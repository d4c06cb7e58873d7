"""Chooses the pipeline that gets a commit's status at GitLab. Pure.

There a status is a job. Without a pipeline's ID, GitLab may create a pipeline for it, whose success
then stands for the commit and its merge request in place of their tests.

Source: GitLab's create_commit_status_service.rb and pipelines_for_merge_request_finder.rb.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

EXTERNAL = "external"
"""The source of a pipeline that GitLab has created for a status."""
RUNNING = "running"
UNSUCCESSFUL = frozenset({"failed", "canceled", "skipped"})
_MERGE_REQUEST = "merge_request_event"
# Pipelines of other sources, such as child pipelines, neither count for a commit nor take statuses.
_SOURCES = frozenset(
    {"push", "web", "trigger", "schedule", "api", "pipeline", "chat", "unknown"}
    | {EXTERNAL, _MERGE_REQUEST, "external_pull_request_event"}
)


class Pipeline(msgspec.Struct, frozen=True):
    """A pipeline. If it tests the result of a merge, `sha` is that of the merge commit."""

    id: int
    sha: str
    ref: str
    status: str
    source: str | None = None

    @property
    def is_for_merge_request(self) -> bool:
        """Whether it belongs to a merge request, and not to a branch or tag."""
        return self.source == _MERGE_REQUEST


class Job(msgspec.Struct, frozen=True):
    """A job or status of a commit."""

    name: str
    status: str
    allow_failure: bool | None = None
    pipeline_id: int | None = None


class MergeRequest(msgspec.Struct, frozen=True):
    """A merge request, which may come from a fork's branch of the same name."""

    iid: int
    source_project_id: int | None = None
    target_project_id: int | None = None


class Commit(msgspec.Struct, frozen=True):
    """A commit."""

    parent_ids: list[str]


def choose_pipeline(pipelines: Iterable[Pipeline], ref: str) -> Pipeline | None:
    """Return the pipeline that stands for a commit: a merge request's, or the ref's, or any."""
    return max(
        (row for row in pipelines if (row.source or "unknown") in _SOURCES),
        key=lambda row: (row.is_for_merge_request, row.ref == ref, row.id),
        default=None,
    )


def list_superseded(pipelines: Iterable[Pipeline], current: Pipeline) -> list[Pipeline]:
    """Return the older pipelines in which a status may still be running, and can be ended.

    A status makes its pipeline the one of the merge requests from its ref. Only with the same ref
    does a status for the current pipeline then undo that.
    """
    return [
        row
        for row in pipelines
        if (row.sha, row.ref, row.status) == (current.sha, current.ref, RUNNING)
        and row.id < current.id
        and (row.source or "unknown") in _SOURCES
    ]


def list_own_jobs(pipeline: Pipeline, jobs: Iterable[Job]) -> list[Job]:
    """Return the jobs of a pipeline, since older versions list those of all the commit's."""
    return [job for job in jobs if job.pipeline_id in {pipeline.id, None}]


def keeps_its_result(pipeline: Pipeline, jobs: Iterable[Job]) -> bool:
    """Tell whether an unsuccessful pipeline stays so with another job that has succeeded.

    GitLab recomputes the result from the jobs. A pipeline that was skipped, or whose file is
    invalid, has none, and would succeed.
    """
    return pipeline.status != "skipped" and any(
        job.status == pipeline.status and not job.allow_failure for job in jobs
    )
