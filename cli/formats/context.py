"""Turns contexts into the rows of `context ls`. Pure."""

from __future__ import annotations

from cli.output.tables import ellipsis
from cli.output.views import Listing, Row

DEFAULT_DESCRIPTION = "Current DOCKER_HOST based configuration"
_ERROR_WIDTH = 45

VIEW = Listing(
    headers={
        "Name": "NAME",
        "Current": "CURRENT",
        "Description": "DESCRIPTION",
        "DockerEndpoint": "DOCKER ENDPOINT",
        "Error": "ERROR",
        "_Name": "NAME",
        "_Error": "ERROR",
    },
    columns=("_Name", "Description", "DockerEndpoint", "_Error"),
)


def context_row(
    name: str, host: str, description: str = "", *, is_current: bool, error: str = ""
) -> Row:
    """Return the row of a context."""
    return {
        "Name": name,
        "Current": is_current,
        "Description": description,
        "DockerEndpoint": host,
        "Error": error,
        "_Name": f"{name} *" if is_current else name,
        "_Error": ellipsis(error, _ERROR_WIDTH),
    }
