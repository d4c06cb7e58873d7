"""Backups to SeaweedFS and to OpenSSH. The tests of each target run in order, and share a lab."""

import contextlib
import json
import os
import threading
from pathlib import Path

import pytest

from tests.integration.backups.conftest import (
    create_service,
    find_content,
    list_backups,
    run_cluster,
    wait_for,
)
from tests.long.machines.environments import conda_program
from tests.support import needs
from tests.support.buckets import ACCESS_KEY, BUCKET, SECRET_KEY, running_seaweedfs, s3_client
from tests.support.relays import Relay
from tests.support.sshd import HOME, USER, SFTPServer, create_key

PORT, CLOSED_PORT = 9000, 9001
CONTENT_BYTES = 3 << 20


class S3Target:
    """A prefix in a bucket. Every command names the endpoint, so none goes to Amazon's."""

    url = f"s3://{BUCKET}/some/prod"

    def __init__(self, stack, directory):
        needs.program("micromamba")
        program = conda_program("weed", package="seaweedfs")
        self.port = stack.enter_context(running_seaweedfs(program, directory))
        self._client = stack.enter_context(contextlib.closing(s3_client(self.port)))
        self._directory, self.secrets = directory, [SECRET_KEY, "wrong/secret"]
        (directory / "secret").write_text(f"{SECRET_KEY}\r\n")
        self.options = (
            *("--endpoint", f"http://127.0.0.1:{PORT}", "--access-key", ACCESS_KEY),
            *("--secret-key-file", directory / "secret"),
        )

    def list_mistakes(self):
        """Return URLs and options that replace the right ones, each with a part of its error."""
        (wrong := self._directory / "wrong").write_text("wrong/secret")
        return [
            (self.url, ("--secret-key-file", wrong), "rejects the secret key"),
            (self.url, ("--access-key", "nobody"), "rejects the access key"),
            ("s3://absent/prod", (), "the bucket absent does not exist"),
            (self.url, ("--endpoint", f"http://127.0.0.1:{CLOSED_PORT}"), "connection refused"),
            (self.url, ("--endpoint", f"https://127.0.0.1:{PORT}"), "HTTP response to HTTPS"),
        ]

    def list_files(self):
        """Return the sizes of the target's files by their paths."""
        assert [row["Name"] for row in self._client.list_buckets()["Buckets"]] == [BUCKET]
        rows = self._client.list_objects_v2(Bucket=BUCKET)["Contents"]
        sizes = {row["Key"].removeprefix("some/prod/"): row["Size"] for row in rows}
        assert sizes.pop("foreign/object")
        return {path: size for path, size in sizes.items() if not path.endswith("/")}

    def write_file(self, path, data):
        """Replace a file."""
        self._client.put_object(Bucket=BUCKET, Key=f"some/prod/{path}", Body=data)


class SFTPTarget:
    """A directory that does not exist yet. The key's file has the line ends of Windows."""

    url = f"sftp://{USER}@127.0.0.1:{PORT}{HOME}/some/prod"

    def __init__(self, stack, directory):
        self.server = SFTPServer(directory)
        self.server.start()
        stack.callback(self.server.stop)
        self.port, self._directory, key = self.server.port, directory, self.server.key.read_text()
        (directory / "crlf").write_text(key, newline="\r\n")
        self.options = ("--ssh-key", directory / "crlf")
        self.secrets = key.splitlines()[4:5]  # This line has the private half.

    def list_mistakes(self):
        """Return URLs and options that replace the right ones, each with a part of its error."""
        wrong = create_key(self._directory / "wrong")
        locked = create_key(self._directory / "locked", passphrase="a passphrase")
        self.secrets += wrong.read_text().splitlines()[4:5]
        (elsewhere := self._directory / "elsewhere").write_text(self.server.format_known_hosts(1))
        return [
            (self.url, ("--ssh-key", wrong), "rejects the user or the --ssh-key"),
            (self.url, ("--ssh-key", locked), "has a passphrase"),
            (self.url, ("--known-hosts", elsewhere), "for another host or port"),
            (self.url, ("--known-hosts", wrong), "host keys cannot be read"),
            (self.url.replace(HOME, "/etc"), (), "permission denied"),
            (self.url.replace(str(PORT), str(CLOSED_PORT)), (), "no SSH server responds"),
        ]

    def list_files(self):
        """Return the sizes of the target's files by their paths."""
        top, sizes = self.server.home / "some/prod", {}
        for path in top.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # A prune may be running.
                sizes |= {} if path.is_dir() else {str(path.relative_to(top)): path.stat().st_size}
        return sizes

    def write_file(self, path, data):
        """Replace a file."""
        (self.server.home / "some/prod" / path).write_bytes(data)


class ProcessWatch(threading.Thread):
    """Collects the arguments of all processes of a lab, and the environments of those on w1."""

    def __init__(self, cluster):
        super().__init__()
        self.seen, self.is_done = set(), threading.Event()
        parts = (("m1", "cmdline"), ("w1", "cmdline"), ("w2", "cmdline"), ("w1", "environ"))
        self._parts = [(Path(f"/proc/{cluster.host(h).init_pid}/root/proc"), f) for h, f in parts]

    def run(self):
        """Look until `is_done` is set."""
        while not self.is_done.wait(0.1):
            for top, file in self._parts:
                for process in filter(lambda path: path.name.isdigit(), top.iterdir()):
                    with contextlib.suppress(OSError):  # It has ended.
                        self.seen.add((process / file).read_bytes())


class Site:
    """The manager m1, the worker w1, which has no way to the target, and the empty host w2."""

    def __init__(self, cluster, target, key, watch):
        self.cluster, self.target, self.key, self.watch = cluster, target, key, watch

    def swarm(self, *arguments, host="m1", check=True):
        """Run a command, which must print no credential."""
        done = self.cluster.swarm(host, *arguments, check=check)
        assert not [secret for secret in self.target.secrets if secret in done.stdout + done.stderr]
        return done

    def set_target(self, url, *options, check=True):
        """Run `backup-target set`; later options replace the right ones."""
        options = ("--recipient", f"{self.key}.pub", *self.target.options, *options)
        return self.swarm("backup-target", "set", url, *options, check=check)

    def wait_until_idle(self):
        """Wait for all jobs; a prune is queued at once after a backup."""
        wait_for(
            lambda: all(
                job["State"] in {"done", "failed"}
                for job in self.cluster.api("m1", "GET", "/backups/v1/jobs")
            ),
            "the jobs have ended",
            180,
        )


@pytest.fixture(scope="module", params=[SFTPTarget, S3Target], ids=["sftp", "s3"])
def site(request, tmp_path_factory):
    """A lab and a target, which is not set yet."""
    needs.root()
    with contextlib.ExitStack() as stack:
        target = request.param(stack, directory := tmp_path_factory.mktemp("target"))
        cluster = stack.enter_context(run_cluster("target", 1, 2))
        stack.enter_context(Relay(map(cluster.host, ("m1", "w2")), PORT, target.port))
        (watch := ProcessWatch(cluster)).start()
        stack.callback(watch.join)
        stack.callback(watch.is_done.set)
        cluster.swarm("w2", "leave")
        cluster.swarm("m1", "backup-key", directory / "key")
        create_service(cluster, "db", "w1", labels=["swarm.backup.keep=last=2"])
        yield Site(cluster, target, directory / "key", watch)


def list_sessions(site):
    """Return the ssh processes of the manager."""
    found = []
    for path in Path(f"/proc/{site.cluster.host('m1').init_pid}/root/proc").glob("[0-9]*/comm"):
        with contextlib.suppress(OSError):  # It has ended.
            found += [path] if path.read_text() == "ssh\n" else []
    return found


def test_unusable_targets_name_the_cause_and_change_nothing(site):
    """A server that would create a missing bucket is not asked to."""
    for url, options, cause in site.target.list_mistakes():
        done = site.set_target(url, *options, check=False)
        assert (done.returncode, cause in done.stderr) == (1, True), done.stderr
    assert site.cluster.api("m1", "GET", "/backups/v1/target")["URL"] == ""
    assert site.target.list_files() == {}


def test_backups_of_a_worker_expire_and_are_pruned_verified_and_restored(site):
    """Each of three backups has new data, and two are kept."""
    assert "volume db on w1 (pause)" in site.set_target(site.target.url).stdout
    file = find_content(site.cluster, "w1", "db") / "rows"
    contents = [os.urandom(CONTENT_BYTES) for _ in range(3)]
    for content in contents:
        file.write_bytes(content)
        site.swarm("volume", "backup", "db")
    _, older = backups = list_backups(site.cluster, "db")

    def is_pruned():
        files = {path: n for path, n in site.target.list_files().items() if "/db-" in path}
        snapshots = {Path(path).name for path in files if "/snapshots/" in path}
        return snapshots == {b["ID"] for b in backups} and sum(files.values()) < 2.1 * CONTENT_BYTES

    wait_for(is_pruned, "the first backup and its data are deleted", 180)
    assert "volume db on w1: no damage was found" in site.swarm("backup-target", "verify").stdout
    assert len([path for path in site.target.list_files() if path.startswith("records/db-")]) == 1
    site.swarm("volume", "restore", "db", "--id", older["ID"])
    assert file.read_bytes() == contents[1]


@pytest.mark.parametrize("site", [SFTPTarget], ids=["sftp"], indirect=True)
def test_changed_host_key_stops_backups_until_it_is_named(site, tmp_path):
    """Setting the target again does not trust it."""
    server = site.target.server
    site.wait_until_idle()
    wait_for(lambda: not list_sessions(site), "the idle connection has ended")
    server.stop()
    server.replace_host_keys()
    server.start()
    for done in (
        site.swarm("volume", "backup", "db", check=False),
        site.set_target(site.target.url, check=False),
    ):
        assert (done.returncode, "another host key" in done.stderr) == (1, True), done.stderr
    (tmp_path / "known").write_text(server.format_known_hosts(PORT), newline="\r\n")
    site.set_target(site.target.url, "--known-hosts", tmp_path / "known")
    site.swarm("volume", "backup", "db")


def test_empty_host_gets_everything_back(site):
    """It needs only the credentials and the key, and writes nothing to the target."""
    site.swarm("service", "update", "--detach", "--constraint-rm", "node.hostname==w1", "db")
    (find_content(site.cluster, "w1", "db") / "note").write_text("kept")
    site.swarm("backup-target", "run")
    site.swarm("backup-target", "verify")  # It follows the prunes.
    site.wait_until_idle()
    before, options = site.target.list_files(), ("--identity", site.key, *site.target.options)
    url, wrong, cause = site.target.list_mistakes()[0]
    done = site.swarm("restore", "--from", url, *options, *wrong, host="w2", check=False)
    assert (done.returncode, cause in done.stderr) == (1, True), done.stderr
    done = site.swarm("restore", "--from", f"{url}2", *options, host="w2", check=False)
    assert (done.returncode, "has no backups" in done.stderr) == (1, True), done.stderr
    site.swarm("restore", "--from", url, *options, "--trial", host="w2")
    read = ("exec", "db", "cat", "/data/note")
    wait_for(lambda: site.swarm(*read, host="w2", check=False).stdout == "kept", "db has its data")
    assert site.target.list_files() == before


def test_damage_is_found_and_the_backups_can_be_deleted(site):
    """The backups of the cluster's state stay."""
    files = {path: size for path, size in site.target.list_files().items() if "/db-" in path}
    site.target.write_file(largest := max(files, key=files.get), bytes(files[largest]))
    done = site.swarm("backup-target", "verify", check=False)
    assert (done.returncode, done.stderr.count("restic check has failed")) == (1, 1), done.stderr
    site.swarm("volume", "rm-backups", "--force", "db")
    assert [path for path in site.target.list_files() if "/db-" in path] == []
    assert [path for path in site.target.list_files() if path.startswith("records/")]
    site.swarm("volume", "backup", "db")


def test_credentials_are_in_no_file_log_or_argument_and_not_on_the_worker(site):
    """The managers have them only in their encrypted state."""
    seen = set(site.watch.seen)
    assert [text for text in seen if text.startswith(b"ssh\0") or b"s3child" in text]
    assert [text for text in seen if b"RESTIC_REPOSITORY=" in text]
    files = [path for path in site.cluster.lab.data.rglob("*") if path.is_file()]
    assert {site.cluster.host(name).log for name in ("m1", "w1", "w2")} <= set(files)
    texts = {str(text): text for text in seen}
    for path in files:
        with contextlib.suppress(FileNotFoundError):  # A prune may be running.
            texts[path] = path.read_bytes()
    texts["API"] = json.dumps(site.cluster.api("m1", "GET", "/backups/v1/target")).encode()
    secrets = [secret.encode() for secret in site.target.secrets]
    assert [place for place, text in texts.items() if any(s in text for s in secrets)] == []
