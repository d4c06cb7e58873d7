"""The forms for an S3 bucket and an SFTP server set a target that takes backups."""

import pytest
from playwright.sync_api import expect

from tests.integration.cluster.conftest import _eventually
from tests.support.providers import BUCKET, PROVIDERS, serve_bucket
from tests.support.relays import Relay
from tests.support.sshd import HOME, USER, SFTPServer

pytestmark = [pytest.mark.integration, pytest.mark.long]

HOSTS = (1, 0)


def fill_target(tab, provider, values):
    """Open the form, and fill it in."""
    tab.open("/backups/-/target")
    tab.main.get_by_label("Provider").select_option(provider)
    for label, value in values.items():
        tab.main.get_by_label(label, exact=True).fill(value)


def confirm_target(tab):
    """Send the form, and return the command that its dialog shows."""
    tab.button("Test and set").click()
    command = tab.dialog.locator(".command code").last.inner_text()
    tab.dialog.locator("button[type=submit]").click()
    return command


def expect_backups(site, tab):
    """The target has passed its test, and takes a backup."""
    expect(tab.dialog).to_contain_text("The target has passed its test")
    tab.dialog.get_by_role("button", name="Done").click()
    site.swarm("backup-target", "run")
    _eventually(lambda: {job["State"] for job in site.get("/backups/v1/jobs")} == {"done"})


def set_bucket(site, tab, mock, endpoint, key_file):
    """A wrong key is explained, and a later change needs no keys."""
    keys = mock.target.bucket
    place = {"Bucket": BUCKET, "Folder": "/prod/", "Endpoint": endpoint, "Region": keys.region}
    fill_target(tab, "s3", place | {"Access key": f" {keys.access_key} ", "Secret key": "wrong"})
    with tab.page.expect_download() as download:
        tab.button("Create and download a key").click()
    download.value.save_as(key_file)
    tab.main.get_by_label("Saved key file").set_input_files(key_file)
    confirm_target(tab)
    expect(tab.dialog.get_by_role("alert")).to_contain_text("secret key")
    tab.page.keyboard.press("Escape")
    tab.main.get_by_label("Secret key", exact=True).fill(keys.secret_key)
    assert keys.secret_key not in confirm_target(tab)
    expect_backups(site, tab)
    assert {key.partition("/")[0] for key in mock.objects} == {"prod"}

    fill_target(tab, "s3", {"Schedule": "0 5 * * *"})
    confirm_target(tab)
    expect_backups(site, tab)
    assert site.get("/backups/v1/target")["Schedule"] == "0 5 * * *"


def test_a_bucket_and_then_an_sftp_server(site, admin, tmp_path):
    """The keys are pasted as people copy them."""
    hosts = [site.cluster.host("m1")]
    with serve_bucket(PROVIDERS["hetzner"]) as mock:
        port = int(mock.target.bucket.endpoint.rpartition(":")[2])
        with Relay(hosts, 9000, port) as relay:
            set_bucket(site, admin, mock, f"http://{relay.address}", tmp_path / "backup.key")
    (server := SFTPServer(tmp_path)).start()
    try:
        with Relay(hosts, 2222, server.port) as relay:
            url = f"sftp://{USER}@{relay.address}{HOME}/prod"
            key = server.key.read_text().strip()
            fill_target(admin, "sftp", {"Address": url, "Private SSH key": key})
            admin.main.get_by_label("Start afresh").check()
            confirm_target(admin)
            expect_backups(site, admin)
            assert list((server.home / "prod").rglob("snapshots/*"))
    finally:
        server.stop()
