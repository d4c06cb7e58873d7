"""Alerts of a single server, with real SMTP and HTTP servers."""

import hmac
import io
import json
import tarfile
from urllib.parse import quote

import pytest

from lab.image import WEB_IMAGE, make_rootfs_tar
from tests.integration.alerts.conftest import add_channel, list_alerts, run_cluster
from tests.integration.cluster.conftest import _eventually as eventually
from tests.support import scansamples
from tests.support.alertreceiver import MAIL_URL, URL
from tests.support.bundles import Bundle

pytestmark = pytest.mark.integration

CRASH = ("--restart-delay", "10ms", "--entrypoint", "false", WEB_IMAGE)


@pytest.fixture(scope="module")
def site():
    """A manager, and the receiver."""
    with run_cluster("alert", 1, 0) as parts:
        yield parts


def create(cluster, name, *arguments):
    """Create a service without waiting for it."""
    cluster.swarm("m1", "service", "create", "-d", "--name", name, *arguments)


@pytest.mark.capability("alerts")
def test_crash_loop_is_sent_by_mail_and_signed_webhook(site):
    """No log and no file of the node has a channel's URL."""
    cluster, receiver = site
    key = add_channel(cluster, "hook", f"\ufeff{URL}/hook?token=sesame\r\n")
    add_channel(cluster, "mail", MAIL_URL)
    misplaced = ("alert", "channel", "add", f"{URL}/sesame", "--url-stdin")
    assert "not by its URL" in cluster.swarm("m1", *misplaced, data=URL, check=False).stderr
    create(cluster, "broken", *CRASH)
    (request,) = eventually(lambda: receiver.read("/hook"))
    (mail,) = eventually(lambda: receiver.read("mail"))
    signature = hmac.digest(key.encode(), request["body"].encode(), "sha256").hex()
    assert request["headers"]["X-Swarm-Signature"] == f"sha256={signature}"
    assert receiver.events() == [("firing", "crash-loop", "service/broken")]
    assert "Service broken keeps failing: task: non-zero exit (1)" in mail["subject"]
    assert "What to do: Run swarm service ps broken" in mail["body"]
    assert list_alerts(cluster, "m1") == [("firing", "crash-loop", "service/broken")]
    host = cluster.host("m1")
    files = [host.log, *(path for path in host.state.glob("*/*") if path.is_file())]
    assert [path for path in files if b"sesame" in path.read_bytes()] == []
    cluster.swarm("m1", "alert", "channel", "rm", "hook", "mail")
    cluster.swarm("m1", "service", "rm", "broken")


def test_channel_that_was_down_gets_both_ends_of_an_alert(site):
    """Meanwhile the list and the doctor show its error. A silenced alert is never sent."""
    cluster, receiver = site
    add_channel(cluster, "late", f"{URL}/late")
    create(cluster, "quiet", "--replicas", "0", *CRASH)
    cluster.swarm("m1", "alert", "silence", "service/quiet", "--for", "1h")
    with receiver.down():
        failed = cluster.swarm("m1", "alert", "channel", "test", "late", check=False)
        assert (failed.returncode, "status 503" in failed.stderr) == (1, True)
        cluster.swarm("m1", "service", "scale", "-d", "quiet=1")
        create(cluster, "web", "--update-failure-action", "rollback", WEB_IMAGE)
        cluster.swarm("m1", "service", "update", "-d", "--entrypoint", "false", "web")
        expected = {
            ("firing", "update-rolled-back", "service/web"),
            ("silenced", "crash-loop", "service/quiet"),
        }
        eventually(lambda: expected <= set(list_alerts(cluster, "m1")))
        eventually(lambda: "status 503" in cluster.swarm("m1", "alert", "channel", "ls").stdout)
        assert "channel late gets no alerts" in cluster.swarm("m1", "doctor", check=False).stdout
        cluster.swarm("m1", "service", "rm", "web", "quiet")
        eventually(lambda: not cluster.api("m1", "GET", "/alerts/v1/alerts"))

    eventually(lambda: not cluster.api("m1", "GET", "/alerts/v1/silences"))

    def read_events():
        return [event for event in receiver.events("/late") if event[2] != "service/broken"]

    eventually(lambda: len(read_events()) >= 2)
    assert read_events() == [
        ("firing", "update-rolled-back", "service/web"),
        ("resolved", "update-rolled-back", "service/web"),
    ]
    cluster.swarm("m1", "alert", "channel", "rm", "late")


def test_team_gets_only_its_alerts_at_an_allowed_target(site):
    """It neither sees nor removes what belongs to others."""
    cluster, receiver = site
    cluster.swarm("m1", "collection", "create", "/Shared/shop")
    cluster.api("m1", "POST", "/access/v1/users", {"Name": "alice"})
    grant = {"Subject": "alice", "Role": "restricted-control", "Collection": "/Shared/shop"}
    cluster.api("m1", "POST", "/access/v1/grants", grant)
    folder = cluster.lab.data / "alice"
    cluster.swarm("m1", "client", "create", "alice", "--user", "alice", "-o", str(folder))
    add_channel(cluster, "ops", f"{URL}/ops")

    def ask(method, path, body=None):
        return Bundle(folder).ask(cluster.host("m1"), method, f"/alerts/v1/{path}", body)

    channel = {"Name": "shop", "URL": f"{URL}/teams/shop"}
    assert ask("POST", "channels?collection=/Shared/shop", channel)[0] == 403
    cluster.swarm("m1", "alert", "allow", f"{URL}/teams")
    assert ask("POST", "channels?collection=/", channel)[0] == 403
    assert ask("POST", "channels?collection=/Shared/shop", channel)[0] == 201
    create(cluster, "foreign", *CRASH)
    eventually(lambda: ("firing", "crash-loop", "service/foreign") in receiver.events("/ops"))
    hog = ("--limit-memory", "8M", "--entrypoint", "tail /dev/zero", WEB_IMAGE)
    create(cluster, "cart", "--collection", "/Shared/shop", *hog)
    eventually(lambda: receiver.events("/teams/shop"))
    assert set(receiver.events("/teams/shop")) == {("firing", "out-of-memory", "service/cart")}
    assert [row["Object"] for row in json.loads(ask("GET", "alerts?all=1")[1])] == ["service/cart"]
    assert [row["Name"] for row in json.loads(ask("GET", "channels")[1])] == ["shop"]
    assert ask("DELETE", "channels/ops")[0] == 404
    for status, answer in (
        ask("POST", "channels?collection=/Shared/shop", channel | {"Name": f"{URL}/sesame"}),
        ask("DELETE", f"channels/{quote(f'{URL}/sesame', safe='')}"),
    ):
        assert (status, "sesame" in str(answer)) == (400, False)
    audit = cluster.swarm("m1", "audit", "--format", "json").stdout
    assert ("sesame" in audit, '"channel":"ops"' in audit) == (False, True)
    assert ask("POST", "silences", {"Object": "service/foreign", "Seconds": 60})[0] == 404
    assert ask("POST", "silences", {"Object": "quorum", "Seconds": 60})[0] == 403
    assert ask("POST", "silences", {"Object": "service/cart", "Seconds": 60})[0] == 200
    cluster.swarm("m1", "alert", "disallow", f"{URL}/teams")
    assert ask("POST", "channels/shop/test")[0] == 403
    cluster.swarm("m1", "service", "rm", "cart", "foreign")
    assert "get no more alerts: shop;" in cluster.swarm("m1", "user", "rm", "alice").stderr
    assert "author alice was removed" in cluster.swarm("m1", "alert", "channel", "ls").stdout
    cluster.swarm("m1", "alert", "channel", "rm", "ops", "shop")


def test_new_critical_advisory_of_a_running_service_is_sent(site, tmp_path):
    """A second one is sent too, although the alert is not new."""
    cluster, receiver = site
    add_channel(cluster, "security", f"{URL}/security")
    make_rootfs_tar(tmp_path / "root.tar")
    files = {
        "etc/os-release": scansamples.DEBIAN_12,
        scansamples.STATUS: scansamples.deb("zlib", "1"),
    }
    with tarfile.open(tmp_path / "root.tar", "a") as tar:
        for name, data in files.items():
            content, info = (
                data if isinstance(data, bytes) else data.encode(),
                tarfile.TarInfo(name),
            )
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content))
    cluster.swarm("m1", "image", "import", str(tmp_path / "root.tar"), "old:1")
    create(cluster, "old", "--stop-grace-period", "0s", "old:1", "sleep", "1000")

    def read_summaries():
        alerts = (json.loads(row["body"])["Alert"] for row in receiver.read("/security"))
        return [alert["Summary"] for alert in alerts if alert["Rule"] == "advisory"]

    package, records = scansamples.affected("Debian:12", "zlib"), []
    for name in ("CVE-2024-1", "CVE-2024-2"):
        records.append(scansamples.advisory(name, package, vector=scansamples.CRITICAL))
        (tmp_path / "osv.zip").write_bytes(scansamples.osv_zip(*records))
        cluster.swarm("m1", "vulndb", "update", "--file", str(tmp_path / "osv.zip"))
        eventually(lambda: len(read_summaries()) == len(records))
        assert name in read_summaries()[-1]
    cluster.swarm("m1", "service", "rm", "old")
    cluster.swarm("m1", "alert", "channel", "rm", "security")


def test_heartbeat_and_backup_record(site, tmp_path):
    """A monitor that does not answer is not stored, and the doctor knows of the last backup."""
    cluster, receiver = site
    with receiver.down():
        assert cluster.swarm("m1", "alert", "heartbeat", f"{URL}/ping", check=False).returncode == 1
    assert cluster.swarm("m1", "alert", "heartbeat").stdout == "The heartbeat is off.\n"
    assert "/ping" not in cluster.swarm("m1", "alert", "heartbeat", f"{URL}/ping").stdout
    eventually(lambda: len(receiver.read("/ping")) >= 2)
    cluster.swarm("m1", "backup-key", str(tmp_path / "key"))
    recipient = ("--recipient", str(tmp_path / "key.pub"))
    cluster.swarm("m1", "backup", "--keep", "1", *recipient, str(tmp_path / "backups"))
    checks = cluster.swarm("m1", "doctor", "--format", "json", check=False).stdout.splitlines()
    assert [row["Grade"] for row in map(json.loads, checks) if row["Topic"] == "backups"] == ["ok"]
