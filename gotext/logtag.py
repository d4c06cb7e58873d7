"""The log option `tag`, a template that names a container. Pure.

Source: moby daemon/logger/loginfo.go (which fields there are).
"""

from __future__ import annotations

from collections.abc import Mapping

from gotext import template
from proto.errors import InvalidError


def tag_fields(container_id: str, name: str, image_id: str, image_name: str) -> Mapping[str, str]:
    """Return what the log option `tag` can name."""
    return {
        "ID": container_id[:12],
        "FullID": container_id,
        "Name": name,
        "ImageID": image_id.removeprefix("sha256:")[:12],
        "ImageFullID": image_id,
        "ImageName": image_name,
        "DaemonName": "docker",
    }


def check_log_option(option: tuple[str, str]) -> None:
    """Reject the option `tag` if its template fails with example values.

    Raises:
        InvalidError: the template is not valid, or names an unknown field.
    """
    name, value = option
    if name != "tag":
        return
    # Templates split names into parts, so the examples have several.
    fields = tag_fields(
        "c" * 64, f"stack_app-web.1.{'t' * 25}", f"sha256:{'i' * 64}", "host:5000/a/b:1@sha256:d"
    )
    try:
        template.expand(value, template.Struct(dict(fields)), template.Budget())
    except template.TemplateError as error:
        raise InvalidError(f"log opt tag: {error.message}") from None
