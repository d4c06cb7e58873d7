"""All managers are lost, and a backup brings the cluster back. The tests build on each other."""

import threading

import pytest

pytestmark = pytest.mark.long

PASSWORD = "not-in-the-clear-4711"
PHRASE = ("--passphrase-file", "-")


@pytest.fixture(scope="module")
def cluster(make_cluster, rootfs):
    """Two locked managers and a worker, with a service that has data there; m3 is a spare."""
    cluster = make_cluster("bak", 3, 1, is_formed=False)
    cluster.init("m1", AutoLockManagers=True)
    # So that the restored state reaches a new manager in several parts.
    for number in range(16):
        cluster.api(
            "m1", "POST", "/secrets/create", {"Name": f"s{number}", "Data": "eHh4" * 150_000}
        )
    cluster.join("m2", "m1", cluster.tokens("m1")["Manager"])
    cluster.join("w1", "m1", cluster.tokens("m1")["Worker"])
    cluster.docker("w1", "import", str(rootfs), "bb:1")
    cluster.swarm("m1", "secret", "create", "password", "-", data=PASSWORD)
    cluster.swarm("m1", "network", "create", "-d", "overlay", "back")
    cluster.swarm("m1", "node", "update", "--label-add", "disk=ssd", "w1")
    cluster.swarm(
        *("m1", "service", "create", "--name", "database", "--secret", "password"),
        *("--network", "back", "--constraint", "node.labels.disk==ssd", "--init"),
        *("--mount", "source=data,target=/data", "bb:1", "sleep", "10000"),
    )
    cluster.swarm("m1", "exec", "database", "--", "sh", "-c", "echo rows >/data/table")
    return cluster


@pytest.fixture(scope="module")
def saved(cluster, tmp_path_factory):
    """Backups of both kinds, from a follower while a client writes; and how the cluster was."""
    folder, done, count = tmp_path_factory.mktemp("backups"), threading.Event(), [0]

    def write():
        while not done.wait(0.02) and count[0] < 2_000:
            cluster.api("m1", "POST", "/configs/create", {"Name": f"c{count[0]}", "Data": "eA=="})
            count[0] += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        cluster.swarm("m2", "backup-key", folder / "key")
        cluster.swarm("m2", "backup", *PHRASE, folder / "by-phrase", data="open sesame\n")
        acknowledged = count[0]
        cluster.swarm("m2", "backup", "--recipient", folder / "key.pub", folder / "by-key")
    finally:
        done.set()
        writer.join()
    return {
        "folder": folder,
        "restore": ("restore", "--identity", folder / "key", folder / "by-key"),
        "configs": acknowledged,
        "swarm": cluster.api("m1", "GET", "/swarm"),
        "service": cluster.api("m1", "GET", "/services/database"),
        "key": cluster.api("m1", "GET", "/swarm/unlockkey")["UnlockKey"],
    }


def refusal(cluster, name, *arguments, data=""):
    """Return the message of a command that must fail."""
    done = cluster.swarm(name, *arguments, data=data, check=False)
    assert done.returncode == 1, done.stdout
    return done.stderr


def test_a_backup_shows_nothing_and_is_its_owners(saved):
    """No secret, name, token or key is in the file in the clear."""
    for name in ("by-phrase", "by-key"):
        path = saved["folder"] / name
        assert path.stat().st_mode & 0o777 == 0o600
        for text in (PASSWORD, "database", "SWMTKN", "SWMKEY", "PRIVATE KEY"):
            assert text.encode() not in path.read_bytes()


def test_a_backup_replaces_no_other_file(cluster, saved):
    """The name of the private key is only a slip of the hand away."""
    key = saved["folder"] / "key"
    before = key.read_bytes()
    assert "is not a backup" in refusal(cluster, "m2", "backup", "--recipient", f"{key}.pub", key)
    assert key.read_bytes() == before


def test_a_full_disk_fails_the_backup_with_a_sentence(cluster, saved):
    """Here the output is redirected to it."""
    script = f"swarm backup --recipient {saved['folder']}/key.pub - >/dev/full"
    done = cluster.host("m2").exec("sh", "-c", script, check=False)
    assert done.returncode == 1
    assert done.stderr == "swarm: the output is incomplete: no space left on device\n"


def test_what_cannot_be_restored_leaves_nothing(cluster, saved):
    """A wrong passphrase, a cut or changed file, a node in a swarm, a manager that answers."""
    whole, cut, changed = (saved["folder"] / name for name in ("by-phrase", "cut", "changed"))
    data = bytearray(whole.read_bytes())
    cut.write_bytes(data[:-1])
    data[len(data) // 2] ^= 1
    changed.write_bytes(data)
    for name, path, phrase, sentence in (
        ("m3", whole, "open barley", "the passphrase is wrong"),
        ("m3", cut, "open sesame", "corrupt or incomplete"),
        ("m3", changed, "open sesame", "corrupt or incomplete"),
        ("w1", whole, "open sesame", "already part of a swarm"),
        ("m3", whole, "open sesame", "still responding (m1 at"),
    ):
        assert sentence in refusal(cluster, name, "restore", *PHRASE, path, data=phrase)
    ignore = ("--ignore", f"{cluster.host('m1').address}:2377")
    assert "still responding (m2 at" in refusal(cluster, "m3", *saved["restore"], *ignore)
    assert (cluster.state("m3"), cluster.files("m3")) == ("inactive", [])


def test_without_a_majority_a_backup_has_to_be_called_stale(cluster, saved):
    """A timer on a manager that was cut off would otherwise save an old state for months."""
    cluster.lab.kill("m1")
    backup = ("backup", "--recipient", saved["folder"] / "key.pub", saved["folder"] / "stale")
    assert "--stale" in refusal(cluster, "m2", *backup)
    assert not backup[-1].exists()
    cluster.swarm("m2", *backup, "--stale")
    assert backup[-1].exists()


def test_a_locked_manager_counts_as_one_that_answers(cluster, saved):
    """It has the newer state, and somebody may unlock it."""
    cluster.lab.kill("m2")
    cluster.lab.start("m2")
    assert "still responding (m2 at" in refusal(cluster, "m3", *saved["restore"])
    cluster.lab.kill("m2")


def test_a_new_machine_gets_the_cluster_as_it_was(cluster, saved):
    """With all that was acknowledged before the backup, without a gap, and with new tokens."""
    said = cluster.swarm("m3", *saved["restore"]).stdout
    assert "Former nodes (m1, m2, w1)" in said
    assert f"swarm rejoin {cluster.host('m3').address}:2377" in said
    before, after = saved["swarm"], cluster.api("m3", "GET", "/swarm")
    assert (after["ID"], after["TLSInfo"]) == (before["ID"], before["TLSInfo"])
    assert not set(after["JoinTokens"].values()) & set(before["JoinTokens"].values())
    service = cluster.api("m3", "GET", "/services/database")
    for part in ("ID", "Spec", "Endpoint", "CreatedAt"):
        assert service[part] == saved["service"][part]
    names = {one["Spec"]["Name"] for one in cluster.api("m3", "GET", "/configs")}
    assert len(names) >= saved["configs"] > 0
    assert names == {f"c{number}" for number in range(len(names))}


def test_a_worker_comes_back_with_its_data(cluster, saved, eventually):
    """Also after the new manager has lost its power and was opened with the former key."""
    cluster.lab.kill("m3")
    cluster.lab.start("m3")
    cluster.swarm("m3", "unlock", data=saved["key"])
    cluster.swarm("w1", "rejoin", cluster.host("m3").address)
    cluster.swarm("m3", "service", "update", "-d", "--env-add", "AGAIN=yes", "database")
    script = ("exec", "database", "--", "sh", "-c", "echo $AGAIN; cat /data/table /run/secrets/*")
    eventually(lambda: cluster.swarm("m3", *script, check=False).stdout == f"yes\nrows\n{PASSWORD}")


def test_a_former_manager_comes_back_as_a_worker_and_can_be_promoted(cluster, saved, eventually):
    """It then gets the restored state through the log."""
    cluster.lab.start("m2")
    cluster.swarm("m2", "unlock", data=saved["key"])
    cluster.swarm("m2", "rejoin", cluster.host("m3").address)
    eventually(lambda: not cluster.is_manager("m2"))
    cluster.swarm("m3", "node", "promote", "m2")
    eventually(lambda: cluster.is_manager("m2"))
    url = "/services?consistency=stale"
    eventually(lambda: cluster.api("m2", "GET", url) == cluster.api("m3", "GET", url))


def test_a_new_manager_follows_a_leader_that_came_after_the_restore(cluster, eventually):
    """In the beginning of the log that leader is no member, and no manager."""
    cluster.swarm("m3", "node", "demote", "m3")
    eventually(lambda: not cluster.is_manager("m3"))
    cluster.swarm("m2", "node", "promote", "w1")
    eventually(lambda: cluster.is_manager("w1"))
    url = "/secrets?consistency=stale"
    eventually(lambda: cluster.api("w1", "GET", url) == cluster.api("m2", "GET", url))
