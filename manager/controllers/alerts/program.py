"""The child process that sends one message with Apprise.

Apprise's log quotes URLs and responses. So a failure is reported in words of our own.
"""

from __future__ import annotations

import io
import logging
import re
import signal
import sys

import apprise
import msgspec

from manager.controllers.alerts.jobs import SECONDS_MAX, Job
from manager.controllers.childtls import configure_trust

_CAUSES = {
    "CERTIFICATE_VERIFY_FAILED": "the server's certificate is not trusted",
    "Connection refused": "cannot connect: connection refused",
    "unreachable|No route to host": "cannot connect: the server is unreachable",
    "Name or service not known|name resolution|Failed to resolve": "its host name is unknown",
    "timed out": "the server does not respond",
    "AUTH extension not supported": "the server takes no password, or only with mailtos://",
    "WRONG_VERSION_NUMBER|STARTTLS": "the server does not speak TLS as the URL says",
}
_STATUS = re.compile(r"error=([0-9]{3})\b|\(([45][0-9]{2}), b['\"]")
# These render Markdown in what Apprise sends them as plain text.
_RENDER_MARKDOWN = frozenset({"discord", "mmost", "mmosts"})
# Apprise would cut at 1,000 characters, but Teams takes far more.
_TEAMS = frozenset({"workflow", "workflows"})
_MARKDOWN = re.compile(r"[\\*_~`|#]")


def _explain_failure(log_text: str) -> str:
    if status := _STATUS.search(log_text):
        return f"the server has answered with the status {status[1] or status[2]}"
    causes = (cause for pattern, cause in _CAUSES.items() if re.search(pattern, log_text))
    return next(causes, "the service has not accepted the message")


def _complete_url(job: Job) -> str:
    """Add the options without which Apprise would not do what the URL's author expects."""
    address, _, query = job.url.partition("?")
    if job.kind == "discord":
        query = re.sub(r"(^|&)thread_id=", r"\1thread=", query)
    # A service that rejects a long message would hold up all later ones.
    defaults = {"overflow": "upstream" if job.kind in _TEAMS else "truncate"}
    if job.kind == "mailtos" and re.search(r":465(/[^:]*)?$", address):
        defaults["mode"] = "ssl"  # This port has TLS from the start. Source: RFC 8314.
    given = {option.partition("=")[0].lower() for option in query.split("&")}
    added = (f"{name}={value}" for name, value in defaults.items() if name not in given)
    return f"{address}?{'&'.join(filter(None, (query, *added)))}"


def send_job(job: Job) -> str:
    """Do a job, and return why it has failed; "" if it has not."""
    asset = apprise.AppriseAsset(
        app_id="Swarm", app_desc="Swarm", image_url_mask="", image_url_logo="", http_redirects=False
    )
    service = apprise.Apprise.instantiate(_complete_url(job), asset=asset)
    if service is None:
        return (
            f"Apprise cannot use this {job.kind}:// URL: see its documentation for the format, and "
            "percent-encode @ / : # ? and % in a user name or password"
        )
    if not job.body:
        return ""
    title, body = job.title, job.body
    # Apprise itself escapes what it sends as Markdown, as it does in a Discord thread.
    if job.kind in _RENDER_MARKDOWN and not re.search("format=markdown|[?&]thread", job.url):
        title, body = (_MARKDOWN.sub(r"\\\g<0>", text) for text in (title, body))
    sender, log_text = apprise.Apprise(asset=asset), io.StringIO()
    sender.add(service)
    logger, handler = logging.getLogger("apprise"), logging.StreamHandler(log_text)
    logger.setLevel(logging.DEBUG)
    logger.addHandler(handler)
    try:
        is_sent = sender.notify(body, title, notify_type=job.level, body_format="text")
    finally:
        logger.removeHandler(handler)
    return "" if is_sent else _explain_failure(log_text.getvalue())


def main() -> None:
    """Read a job, do it, and answer."""
    signal.alarm(SECONDS_MAX)  # Also if the daemon has died.
    configure_trust()
    job = msgspec.json.decode(sys.stdin.buffer.readline(), type=Job)
    sys.stdout.write(send_job(job) + "\n")
    sys.stdout.flush()
