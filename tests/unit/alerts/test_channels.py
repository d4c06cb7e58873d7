"""The URLs of channels, and what Apprise makes of users' text for each service."""

import json
import re
import smtplib

import pytest
import requests

from manager.alerts.messages import compose_message
from manager.alerts.notices import Notice
from manager.alerts.targets import check_team_url, classify_url, parse_target
from manager.controllers.alerts.jobs import Job
from manager.controllers.alerts.program import send_job
from manager.controllers.alerts.sending import group_notices
from proto.errors import DeniedError, InvalidError
from proto.objects import Alert, AlertChannel, Cluster

# Apprise imports it for its PGP library.
pytestmark = pytest.mark.filterwarnings("ignore:'imghdr' is deprecated")

SECRET = "sesame" * 5
TARGETS = ["slack://", "ntfys://ntfy.test", "mailtos://mail.test:587", "https://hooks.test/teams"]
HOSTILE = "@everyone <!channel> <@123> <b>x</b> [bank](http://evil.test) *loud*"
INVOKE = f"workflows/a1/triggers/manual/paths/invoke?api-version=1&sp=%2Frun&sv=1.0&sig={SECRET}"
CHATS = (
    f"slack://T1/B2/{SECRET}",
    f"https://hooks.slack.com/services/T1/B2/{SECRET}",
    f"discord://1234567/{SECRET}",
    f"discord://1234567/{SECRET}?format=markdown",
    f"https://discord.com/api/webhooks/1234567/{SECRET}",
    f"https://discord.com/api/webhooks/1234567/{SECRET}?thread_id=42",
    f"tgram://123456789:{SECRET}/12345",
    f"ntfy://ntfy.test/{SECRET}",
    f"mmost://chat.test/{SECRET}",
    f"gchat://space/key/{SECRET}",
    f"rocket://a/{SECRET}@chat.test/",
    f"https://prod-1.westus.logic.azure.com:443/{INVOKE}",
    f"https://a.environment.api.powerplatform.com:443/powerautomate/automations/direct/{INVOKE}",
    f"https://chat.googleapis.com/v1/spaces/A1/messages?key=k&token={SECRET}",
    f"https://ntfy.sh/{SECRET}",
)


@pytest.mark.parametrize(
    "url", ["", "ops@example.com", "slack://a b", "https://", f"https://u:{SECRET}@host/", "x://ü"]
)
def test_malformed_url_is_rejected_without_being_quoted(url):
    """It may hold a secret."""
    with pytest.raises(InvalidError) as caught:
        classify_url(url)
    assert SECRET not in caught.value.message


@pytest.mark.parametrize(
    "url",
    [
        *CHATS[:2],
        "ntfys://user:pass@NTFY.test/topic?priority=high",
        "mailtos://user:pass@mail.test:587?to=a@b.test&from=c@d.test&mode=starttls",
        "https://hooks.test/teams/shop?key=1",
    ],
)
def test_team_may_use_an_allowed_target(url):
    """Without the targets it may not."""
    check_team_url(url, map(parse_target, TARGETS))
    with pytest.raises(DeniedError):
        check_team_url(url, ())


@pytest.mark.parametrize(
    "url",
    [
        "https://hooks.test/admins",
        "http://hooks.test/teams",
        "json://hooks.test/teams",
        "ntfy://ntfy.test/topic",
        "ntfys://ntfy.test:8443/topic",
        "ntfys://ntfy.test@other.test/topic",
        "ntfys://other.test#@ntfy.test/topic",
        "ntfys://ntfy.test",
        "ntfys://ntfy.test/topic?mode=cloud",
        "ntfys://ntfy.test/topic?redirect=yes",
        "mailtos://mail.test:587?smtp=other.test",
        "mailtos://mail.test:587?to=a@b.test;%73mtp=other.test",
        "slack://T1/B2/C3?template=/etc/hostname",
        "https://hooks.slack.com/services/T1/B2/C3?template=/etc/hostname",
        "syslog://",
    ],
)
def test_team_may_not_reach_another_server_or_a_file(url):
    """Nothing is sent here: the URL is only judged."""
    with pytest.raises(DeniedError):
        check_team_url(url, TARGETS)


@pytest.fixture
def sent(monkeypatch):
    """The bodies of Apprise's requests, which go nowhere; the list's `status` is the answer."""

    class Bodies(list):
        status = 200

    bodies = Bodies()

    def request(_session, url, **options):
        bodies.append(json.loads(options["data"]))
        bodies.params = options.get("params")
        response = requests.Response()
        response.status_code, response.url = bodies.status, url
        response._content = b"ok" if "slack" in url else b'{"ok": true}'
        return response

    monkeypatch.setattr(requests.Session, "request", request)
    return bodies


def send(url, *alerts):
    """Send alerts as one message; return the error."""
    message = compose_message(
        [Notice(alert, is_resolved=False) for alert in alerts], Cluster(id="c")
    )
    return send_job(Job(url, classify_url(url), *message))


@pytest.mark.parametrize("url", CHATS)
def test_users_text_mentions_nobody_and_hides_no_link(url, sent):
    """The payloads are those of the real library."""
    assert send(url, Alert(id="1", summary=HOSTILE, affects=HOSTILE)) == ""
    (body,) = sent
    text = json.dumps(body, ensure_ascii=False)
    assert "everyone" in text
    assert re.findall(r"@[\w&]|<[!@]|<b>x|\]\(http|allow_mentions", text) == []
    if "discord" in url or "mmost" in url:
        assert r"\\*loud\\*" in text


@pytest.mark.parametrize("url", CHATS)
def test_failure_names_the_status_and_no_secret(url, sent):
    """Apprise's own log has the URL."""
    sent.status = 403
    assert send(url, Alert(id="1", summary="x")) == "the server has answered with the status 403"


def test_flood_is_one_digest_for_people(sent):
    """It fits into one message of Discord. A webhook gets each alert."""
    alerts = [Alert(id=str(i), summary="x" * 500) for i in range(200)]
    notices = [Notice(alert, is_resolved=False) for alert in alerts]
    assert len(group_notices(AlertChannel(id="1", url=CHATS[2]), notices)) == 1
    assert len(group_notices(AlertChannel(id="1", url="http://hooks.test"), notices)) == 200
    assert send(CHATS[2], *alerts) == ""
    assert sent[0]["content"].startswith("200 new alerts")
    assert "and 190 more" in sent[0]["content"]
    assert len(sent[0]["content"]) <= 2000


@pytest.mark.parametrize(
    ("new", "title"),
    [(0, "4 alerts resolved"), (1, "1 new alert, 3 resolved"), (4, "4 new alerts")],
)
def test_digest_counts_only_what_it_has(new, title):
    """Its title is the subject of a mail."""
    notices = [Notice(Alert(id=str(i)), is_resolved=i >= new) for i in range(4)]
    assert compose_message(notices, Cluster(id="c")).title == title


def test_unknown_service_is_explained():
    """A job without a body only checks the URL."""
    assert "nosuch://" in send_job(Job(f"nosuch://{SECRET}", "nosuch"))
    assert send_job(Job(CHATS[0], "slack")) == ""


@pytest.mark.parametrize("url", CHATS[-4:])
def test_pasted_chat_url_is_no_json_webhook(url):
    """A team's target that allowed it as a webhook still does."""
    assert classify_url(url) != "webhook"
    check_team_url(url, [url.partition("?")[0]])


def test_long_message_is_cut_and_reaches_its_discord_thread(sent):
    """Discord rejects more than 2,000 characters."""
    assert send_job(Job(f"{CHATS[4]}?thread_id=42", "discord", "title", "x" * 3000)) == ""
    assert len(sent[0]["embeds"][0]["description"]) <= 2000
    assert (len(sent), sent.params) == (1, {"thread_id": "42"})


@pytest.mark.parametrize(
    ("rest", "expected"), [("465?", "SMTP_SSL"), ("587?", "SMTP"), ("465?mode=starttls&", "SMTP")]
)
def test_mail_on_port_465_begins_with_tls(monkeypatch, rest, expected):
    """With STARTTLS, both sides would wait for the other."""
    used = []

    def refuse(client, *_arguments, **_options):
        used.append(type(client).__name__)
        raise ConnectionRefusedError

    monkeypatch.setattr(smtplib.SMTP, "connect", refuse)
    send(f"mailtos://u:p%23%3F%25@mail.test:{rest}to=a@b.test", Alert(id="1", summary="x"))
    assert used == [expected]
