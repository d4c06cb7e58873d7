"""Builds with the package's unit and Python, on cgroup v2 and with AppArmor."""

from functools import partial

from tests.long.vm.cluster import HOSTS, eventually

BUILD = r"""
mkdir -p site && cd site && echo {host} >page && echo sesame >token
cat >Dockerfile <<'END'
FROM web:1
COPY --chown=web page /
RUN --mount=type=secret,id=token --mount=type=cache,target=/cache --mount=target=/context,rw \
    rm /www/index.html && wc -c </run/secrets/token && cat /proc/self/attr/current
END
swarm build --no-cache --progress plain --builder {host} \
    --secret id=token,src=token -t site:{host} . 2>&1
"""


def test_build_is_confined_and_runs_on_both_nodes(installed, host):
    """Each host builds, and the other gets the image from the cluster's store."""
    said = installed.sh("m1", BUILD.format(host=host))
    assert "(enforce)" in said
    assert "is in the cluster's image store" in said

    limits = installed.sh(
        host, "cd /sys/fs/cgroup/swarm/build; cat memory.max steps/pids.max cpu.weight"
    )
    memory, processes, weight = limits.split()
    assert memory.isdigit()
    assert (processes, weight) == ("4096", "10")

    create = ("service", "create", "--detach", "--name", "app_site", "--mode", "global", "--init")
    installed.swarm("m1", *create, f"site:{host}", "sleep", "9999")
    try:
        for other in HOSTS:
            find = partial(installed.container, other, "site")
            eventually(lambda find=find: bool(find()), True)
            seen = installed.docker(other, "exec", find(), "sh", "-c", "cat /page; ls /www")
            assert seen.split() == [host, "cgi-bin"]
    finally:
        installed.swarm("m1", "service", "rm", "app_site")
        eventually(lambda: [installed.container(other, "site") for other in HOSTS], ["", ""])


def test_restart_of_the_unit_ends_a_build(installed):
    """No process or file of the build is left, although systemd spares containers."""
    installed.sh(
        "m1",
        r"""
        printf 'FROM web:1\nRUN sleep 98765\n' >slow.Dockerfile
        swarm build - <slow.Dockerfile >/dev/null 2>&1 &
        """,
    )
    steps = "cat /sys/fs/cgroup/swarm/build/steps/pids.current"
    eventually(lambda: installed.sh("m1", steps, check=False).strip(), "1")
    installed.sh("m1", "systemctl kill --kill-whom=main -s KILL swarmd; systemctl start swarmd")
    left = "cd /var/lib/swarm/build; ls -A work; find /sys/fs/cgroup/swarm -maxdepth 1 -name build"
    eventually(lambda: installed.sh("m1", left), "")
