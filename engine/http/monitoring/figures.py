"""Counts the requests that the daemon answers, for `metrics.py`."""

from __future__ import annotations

from collections import Counter

from aiohttp import web

from proto.monitoring.metrics import Family, Histogram, Sample, single

_VERSION_PART = "/v{version}"


class ApiFigures:
    """Counts the requests that this daemon has answered, on all its listeners.

    Attributes:
        crashes: how many of them have failed because of a bug.
        rejections: how many were over their caller's limit.
        in_progress: how many are waiting or being answered, without streams.
    """

    def __init__(self) -> None:
        """Begin without requests."""
        self._answers: Counter[tuple[str, str, int]] = Counter()
        self._seconds = Histogram()
        self.crashes = 0
        self.rejections = 0
        self.in_progress = 0

    def note(self, request: web.Request, response: web.StreamResponse, seconds: float) -> None:
        """Count an answer.

        A path that leads nowhere is not kept, since strangers could name any number of them.
        """
        resource = request.match_info.route.resource
        method, path = ("", "") if resource is None else (request.method, resource.canonical)
        self._answers[method, path, response.status] += 1
        if isinstance(response, web.Response):  # A stream lasts as long as its client likes.
            self._seconds.observe(seconds)

    def families(self) -> list[Family]:
        """Return the figures."""
        answers: Counter[tuple[str, str, int]] = Counter()
        for (method, path, status), count in self._answers.items():
            answers[method, path.removeprefix(_VERSION_PART), status] += count
        return [
            Family(
                "swarm_api_requests_total",
                "counter",
                "Completed Engine API requests; the path is empty for unknown routes.",
                [
                    Sample(count, {"method": method, "path": path, "code": str(status)})
                    for (method, path, status), count in sorted(answers.items())
                ],
            ),
            single(
                "swarm_api_crashes_total",
                "counter",
                "Requests that failed with an internal error in swarmd; see its log.",
                self.crashes,
            ),
            single(
                "swarm_api_rejected_requests_total",
                "counter",
                "Requests rejected because their caller had too many in progress.",
                self.rejections,
            ),
            single(
                "swarm_api_requests_in_progress",
                "gauge",
                "Engine API requests that are waiting or being answered, excluding streams.",
                self.in_progress,
            ),
            single(
                "swarm_api_request_seconds",
                "histogram",
                "Duration of Engine API requests, excluding streams.",
                self._seconds,
            ),
        ]


API_FIGURES: web.AppKey[ApiFigures] = web.AppKey("api_figures", ApiFigures)
