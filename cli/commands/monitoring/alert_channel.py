"""The commands of `swarm alert` for channels, their allowed targets, and the heartbeat."""

from __future__ import annotations

from typing import Any

from cli.collectionflag import with_collection
from cli.commands import common
from cli.commands.images.repo import ago
from cli.connection.transport import quoted
from cli.errors import CommandError
from cli.output.views import Listing, Row
from cli.parsing.flags import Flag, Flags
from cli.program import Console, Spec
from cli.signin.prompts import ask, secrets_from_stdin
from proto.monitoring.alertwire import CHANNELS_PATH, SETTINGS_PATH, check_channel_name

_COLUMNS = ("Name", "Kind", "Collection", "Author", "Logs", "Pending", "LastSent", "LastError")
_CHANNELS = Listing(
    {name: name.upper().replace("LAST", "LAST ") for name in ("ID", *_COLUMNS)}, _COLUMNS
)
_URL_STDIN = Flag("url-stdin", "", "Read the URL from STDIN")


def _refuse_urls(names: list[str]) -> None:
    """Keep a URL that was typed in place of a name out of requests and errors."""
    for name in names:
        check_channel_name(name)


def _add(console: Console, flags: Flags, arguments: list[str]) -> None:
    _refuse_urls(arguments)
    is_from_stdin = flags.is_on("url-stdin")
    url = (
        secrets_from_stdin("URL")[0] if is_from_stdin else ask("URL", "--url-stdin", is_secret=True)
    )
    body = {"Name": arguments[0], "URL": url.strip(), "Logs": flags.is_on("logs")}
    created = console.engine.post(CHANNELS_PATH, body)
    console.line(created["SigningKey"] or arguments[0])
    if created["SigningKey"]:
        console.warn("This key signs the webhook's requests. It is shown only once.")


def _list(console: Console, flags: Flags, _arguments: list[str]) -> None:
    def convert(channel: Any) -> Row:
        sent_at = channel.pop("LastSentAt")
        channel["Logs"] = "yes" if channel.get("Logs") else "no"
        return {**channel, "LastSent": ago(console, sent_at) if sent_at else "never"}

    common.show(console, flags, _CHANNELS, list(map(convert, console.engine.get(CHANNELS_PATH))))


def _remove(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def remove(name: str) -> None:
        console.engine.delete(f"{CHANNELS_PATH}/{quoted(name)}")
        console.line(name)

    _refuse_urls(arguments)
    common.each(arguments, remove)


def _test(console: Console, _flags: Flags, arguments: list[str]) -> None:
    def test(name: str) -> None:
        console.engine.post(f"{CHANNELS_PATH}/{quoted(name)}/test")
        console.line(f"A test message was sent to {name}.")

    _refuse_urls(arguments)
    common.each(arguments, test)


def _allow(console: Console, _flags: Flags, arguments: list[str]) -> None:
    if arguments:
        console.engine.post(SETTINGS_PATH, {"Allow": arguments})
    _list_targets(console)


def _disallow(console: Console, _flags: Flags, arguments: list[str]) -> None:
    console.engine.post(SETTINGS_PATH, {"Disallow": arguments})
    _list_targets(console)


def _list_targets(console: Console) -> None:
    for target in console.engine.get(SETTINGS_PATH)["AllowedTargets"]:
        console.line(target)


def _heartbeat(console: Console, flags: Flags, arguments: list[str]) -> None:
    if len(arguments) + flags.is_on("url-stdin") + flags.is_on("disable") > 1:
        raise CommandError("specify only one of a URL, --url-stdin and --disable")
    urls = secrets_from_stdin("URL") if flags.is_on("url-stdin") else arguments
    if urls and not urls[0].strip():
        raise CommandError("the URL is empty: use --disable to turn the heartbeat off")
    if urls or flags.is_on("disable"):
        settings = console.engine.post(SETTINGS_PATH, {"HeartbeatURL": "".join(urls).strip()})
    else:
        settings = console.engine.get(SETTINGS_PATH)
    if settings["HeartbeatError"]:
        raise CommandError(
            f"the heartbeat to {settings['Heartbeat']} fails: {settings['HeartbeatError']}"
        )
    origin = settings["Heartbeat"]
    console.line(
        f"The leader calls your URL at {origin} every minute."
        if origin
        else "The heartbeat is off."
    )


_NAMES = "CHANNEL [CHANNEL...]"
_DISABLE = Flag("disable", "", "Turn the heartbeat off")
_LOGS = Flag("logs", "", "Send the last lines of failed tasks and builds, which may hold secrets")
ADD = with_collection(Spec(_add, (_LOGS, _URL_STDIN), "[OPTIONS] CHANNEL", least=1, most=1))
LIST = Spec(_list, (common.FORMAT, common.QUIET_IDS), "[OPTIONS]")
REMOVE = Spec(_remove, (), _NAMES, least=1, most=None)
TEST = Spec(_test, (), _NAMES, least=1, most=None)
ALLOW = Spec(_allow, (), "[TARGET...]", most=None)
DISALLOW = Spec(_disallow, (), "TARGET [TARGET...]", least=1, most=None)
HEARTBEAT = Spec(_heartbeat, (_DISABLE, _URL_STDIN), "[OPTIONS] [URL]", most=1)
