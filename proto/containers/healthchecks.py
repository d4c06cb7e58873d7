"""The rules of health checks, for services and for single containers. Pure."""

from __future__ import annotations

from proto.errors import InvalidError
from proto.objects import HEALTH_NS_MIN, HealthConfig

_HEALTH_TESTS = frozenset({"NONE", "CMD", "CMD-SHELL"})


def check_health(health: HealthConfig) -> None:
    """Refuse a health check that could not be run.

    Raises:
        InvalidError: the message names the setting.
    """
    for noun, value in (
        ("interval", health.interval_ns),
        ("timeout", health.timeout_ns),
        ("start period", health.start_period_ns),
        ("start interval", health.start_interval_ns),
    ):
        if value and value < HEALTH_NS_MIN:
            raise InvalidError(
                f"the health check's {noun} is {value} ns: it cannot be less than 1ms "
                "(0 means the default)"
            )
    if health.retries < 0:
        raise InvalidError(f"the health check's retries are {health.retries}: cannot be negative")
    if health.test and health.test[0] not in _HEALTH_TESTS:
        raise InvalidError(
            f"unknown health check type {health.test[0]!r}: use NONE, CMD or CMD-SHELL"
        )
    if health.test and health.test[0] != "NONE" and len(health.test) == 1:
        raise InvalidError(f"the health check {health.test[0]} has no command")
