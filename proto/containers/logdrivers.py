"""The log drivers that a service can choose, and the meaning of their options. Pure.

Managers check a service's options with this module, and nodes apply them with it.

Source: moby daemon/logger/jsonfilelog and daemon/logger/loginfo.go (facts, not code).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence

import msgspec

from proto.containers.logtargets import OPTIONS, LogTarget, target_of
from proto.errors import InvalidError
from proto.objects import Driver
from proto.objects.notes import INT64_MAX
from proto.parsing.patterns import measure, searcher
from proto.parsing.units.sizes import read_bytes
from proto.text import quoted

LOG_DRIVERS = tuple(sorted(("json-file", "local", "none", *OPTIONS)))

FORMAT_OPTION = "format"
"""Of the driver json-file: `cri`, the default, or `json` for files that log shippers can read."""

SIZE_BASE = 1000
"""As in Docker, the sizes of logs are decimal."""

REGEX_CHARACTERS_MAX = 2_000
REGEX_STEPS_MAX = 10_000_000
"""The size of a regular expression, times the bytes of all names that it is matched with."""
_DETAILS = frozenset({"env", "env-regex", "labels", "labels-regex", "tag"})
_FILES = frozenset({"max-file", "max-size"})
# Options that do not change the lines which a reader gets: they are accepted and have no effect.
# No container ever waits for its log.
_WITHOUT_EFFECT = frozenset({"compress", "max-buffer-size", "mode"})
# Of drivers that send the output elsewhere: the node keeps it as well, for `logs`.
_CACHE = frozenset({"cache-compress", "cache-disabled", "cache-max-file", "cache-max-size"})
KEPT_BYTES, KEPT_FILES = 20_000_000, 5
"""What the node keeps with the driver `local`, of output that is sent elsewhere, and by default."""


class LogSettings(msgspec.Struct, frozen=True):
    """How the output of a service's tasks is kept.

    Attributes:
        driver: the name of the log driver; with "none" no output is kept.
        target: where the output is sent as well; None for nowhere.
        max_bytes: at this size a log file is closed and a new one begun; 0 means no limit.
        files_max: how many log files are kept, the one being written included.
        env: names of environment variables whose values are shown with each line (`--details`).
        env_regex: a regular expression for more of these names, in Go's syntax; "" for none.
        labels: names of labels whose values are shown with each line.
        labels_regex: the same for labels.
        tag: a template; what it makes of the container is shown with each line as `tag`.
        is_json: whether the output is also kept in files of Docker's JSON format.
    """

    driver: str = "json-file"
    target: LogTarget | None = None
    max_bytes: int = 0
    files_max: int = 1
    env: tuple[str, ...] = ()
    env_regex: str = ""
    labels: tuple[str, ...] = ()
    labels_regex: str = ""
    tag: str = ""
    is_json: bool = False

    def details(self, env: Sequence[str], labels: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
        """Return the names and values that are shown with each line of a container, sorted.

        Args:
            env: the container's environment variables, as `NAME=value`.
            labels: the container's labels.

        Raises:
            InvalidError: a regular expression could hold up the daemon.
        """
        variables = dict(entry.split("=", 1) for entry in env if "=" in entry)
        found: dict[str, str] = {}
        for names, pattern, values in (
            (frozenset(self.labels), self.labels_regex, labels),
            (frozenset(self.env), self.env_regex, variables),
        ):
            is_matching = _search(pattern)
            size = sum(len(name.encode(errors="replace")) + 1 for name in values)
            if pattern and measure(pattern) * size > REGEX_STEPS_MAX:
                raise InvalidError(
                    f"the log option {quoted(pattern)} is too complex for {len(values)} names: "
                    "use a simpler regular expression"
                )
            found |= {
                name: value for name, value in values.items() if name in names or is_matching(name)
            }
        return tuple(sorted(found.items()))


def log_settings_of(driver: Driver | None) -> LogSettings:
    """Read a log driver and its options; the default driver is json-file.

    Raises:
        InvalidError: the driver or an option does not exist, or an option's value is not valid.
    """
    if driver is None:
        return LogSettings()
    name = driver.name or "json-file"
    if name not in LOG_DRIVERS:
        raise InvalidError(
            f'logging driver "{name}" is not available: the supported drivers are '
            f"{', '.join(LOG_DRIVERS)}"
        )
    if name == "none":
        return LogSettings(driver="none")
    options = driver.options
    for option in sorted(options.keys() - _options_of(name) - _WITHOUT_EFFECT):
        raise InvalidError(f"unknown log opt '{option}' for {name} log driver")
    if options.get("mode", "") not in {"", "blocking", "non-blocking"}:
        raise InvalidError(f"logger: logging mode not supported: {options['mode']}")
    if options.get(FORMAT_OPTION, "") not in {"", "cri", "json"}:
        raise InvalidError(f"log opt format: {quoted(options[FORMAT_OPTION])} is not cri or json")
    is_sent = name in OPTIONS
    start = "cache-" if is_sent else ""
    is_limited = is_sent or name == "local"
    max_bytes = _max_bytes(options, f"{start}max-size", KEPT_BYTES if is_limited else 0)
    files_max = _max_files(options, f"{start}max-file", KEPT_FILES if is_limited else 1)
    for option in ("env-regex", "labels-regex"):
        _search(options.get(option, ""), f"log opt {option}")
    return LogSettings(
        driver=name,
        target=target_of(name, options) if name in OPTIONS else None,
        max_bytes=max_bytes,
        files_max=files_max,
        env=_names_of(options.get("env", "")),
        env_regex=options.get("env-regex", ""),
        labels=_names_of(options.get("labels", "")),
        labels_regex=options.get("labels-regex", ""),
        tag=options.get("tag", ""),
        is_json=options.get(FORMAT_OPTION) == "json",
    )


def with_default_format(driver: Driver | None, default: Driver | None) -> Driver:
    """Return a container's log driver, or the node's; json-file inherits the node's format."""
    if driver is None or default is None:
        return driver or default or Driver()
    if driver.name not in {"", "json-file"} or FORMAT_OPTION not in default.options:
        return driver
    options = {FORMAT_OPTION: default.options[FORMAT_OPTION], **driver.options}
    return Driver(name=driver.name, options=options)


def _options_of(name: str) -> frozenset[str]:
    """Return the options that have an effect."""
    if name in OPTIONS:
        return _DETAILS | _CACHE | OPTIONS[name]
    return _FILES if name == "local" else _FILES | _DETAILS | {FORMAT_OPTION}


def _max_bytes(options: Mapping[str, str], name: str, default: int) -> int:
    text = options.get(name, "")
    if text in {"", "-1"}:
        return 0 if text else default
    return _bytes_of(text, name)


def _max_files(options: Mapping[str, str], name: str, default: int) -> int:
    text = options.get(name, "")
    count = int(text or default) if re.fullmatch("[0-9]{0,9}", text) else 0
    if count < 1:
        raise InvalidError(f"log opt {name}: {text!r} is not a positive integer")
    return count


def _search(pattern: str, what: str = "log opt") -> Callable[[str], bool]:
    """Return a function that tells whether a name contains a match; "" matches no name.

    Raises:
        InvalidError: the pattern is not a regular expression.
    """
    if not pattern:
        return lambda _name: False
    if len(pattern) > REGEX_CHARACTERS_MAX:
        raise InvalidError(f"{what} has more than {REGEX_CHARACTERS_MAX} characters")
    try:
        return searcher(pattern)
    except InvalidError as error:
        raise InvalidError(f"{what}: {error.message}") from None


def _names_of(text: str) -> tuple[str, ...]:
    return tuple(name for name in text.split(",") if name)


def _bytes_of(text: str, option: str) -> int:
    if not (size := read_bytes(text, base=SIZE_BASE)):
        raise InvalidError(f"log opt {option}: {text[:60]!r} is not a valid size, such as 10m")
    return min(size, INT64_MAX)
