"""The tasks of a trial restore reach each other, and nothing else."""

import pytest

from tests.integration.backups.conftest import (
    list_running,
    run_cluster,
    set_directory_target,
    wait_for,
)

pytestmark = pytest.mark.integration


def test_trial_reaches_nothing_outside_unless_that_is_allowed(tmp_path):
    """The original's published port stands for the outside. Clients still reach the trial."""
    with run_cluster("trial", 1, 1) as cluster:
        cluster.swarm("w1", "leave")
        create = ("m1", "service", "create", "--detach", "--no-resolve-image", "--init", "--name")
        cluster.swarm("m1", "network", "create", "--driver", "overlay", "net")
        cluster.swarm(*create, "web", "--network", "net", "--publish", "8080:80", "web:1")
        for name, network in (("app", "net"), ("lone", ""), ("agent", "host")):
            options = ("--network", network) if network else ()
            cluster.swarm(*create, name, *options, "--entrypoint", "sleep", "web:1", "86400")
        wait_for(lambda: list_running(cluster, "web"), "web runs")
        set_directory_target(cluster, tmp_path)
        cluster.swarm("m1", "backup-target", "run")
        original, own = (f"{cluster.lab.host(name).address}:8080" for name in ("m1", "w1"))

        def reaches(service, address):
            command = ("exec", service, "timeout", "30", "wget", "-qO-", f"http://{address}/")
            return "hello" in cluster.swarm("w1", *command, check=False).stdout

        def restore(*options):
            source = ("--from", str(tmp_path / "target"), "--identity", str(tmp_path / "key"))
            said = cluster.swarm("w1", "restore", *source, "--trial", *options).stdout
            wait_for(lambda: reaches("app", "web"), "app reaches web")
            wait_for(lambda: reaches("web", "localhost"), "web reaches itself")
            true = ("w1", "exec", "lone", "true")
            wait_for(lambda: not cluster.swarm(*true, check=False).returncode, "lone runs")
            return said

        restore("--allow-outbound")
        assert [reaches("app", original), reaches("lone", original)] == [True, True]
        cluster.swarm("w1", "leave", "--force")

        assert "start no task of service agent" in restore()
        assert [reaches("app", original), reaches("lone", original)] == [False, False]
        assert (
            "end of the trial" in cluster.swarm("w1", "service", "ps", "--no-trunc", "agent").stdout
        )
        assert "hello" in cluster.lab.host("m1").exec("curl", "-sS", "-m", "30", own).stdout
        assert "It is a trial" in cluster.swarm("w1", "doctor", check=False).stdout

        cluster.swarm("w1", "backup-target", "takeover")
        for service in ("app", "lone", "agent"):
            wait_for(lambda service=service: reaches(service, original), f"{service} gets out")
