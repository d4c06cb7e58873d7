"""The source of registry credentials in a service update. Pure."""

from enum import StrEnum


class AuthSource(StrEnum):
    """Where an updated service takes its credentials for the registry from; the API's words."""

    SPEC = "spec"
    PREVIOUS_SPEC = "previous-spec"
