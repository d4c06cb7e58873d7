"""Helpers for labs with replicated volumes."""

from tests.integration.backups.conftest import list_running, wait_for

OPTIONS = ("--opt", "size=256M", "--opt", "interval=1s")


def inspect_volume(cluster, name, host="m1"):
    """Return a replicated volume as the leader describes it."""
    (found,) = cluster.api(host, "GET", f"/replication/v1/volumes?name={name}")
    return found


def wait_for_copies(cluster, name, host="m1"):
    """Wait until a volume has just its copies, all confirmed; return their nodes, owner first."""

    def find():
        volume = inspect_volume(cluster, name, host)
        states = [copy["State"] for copy in volume["Copies"]]
        is_whole = volume["State"] == "ready" and states == ["ready"] * int(
            volume["Options"]["copies"]
        )
        return is_whole and [copy["Node"] for copy in volume["Copies"]]

    try:
        return wait_for(find, f"volume {name} has its copies", 120)
    except AssertionError as error:
        error.add_note(str(inspect_volume(cluster, name, host)))
        raise


def list_snapshots(cluster, name, kind):
    """Return the snapshots of a kind, oldest first."""
    return [found for found in inspect_volume(cluster, name)["Snapshots"] if found["Kind"] == kind]


def run_in_task(cluster, service, script):
    """Run a script in a service's task, once it runs; return its output."""
    wait_for(lambda: list_running(cluster, service), f"{service} runs")
    return cluster.swarm("m1", "exec", service, "sh", "-c", script).stdout.strip()
