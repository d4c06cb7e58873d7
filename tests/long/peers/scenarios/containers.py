"""Container scenarios. Each takes an `Engine`, and records what it sees."""

from tests.long.peers.docker_swarm.engines import IMAGE

STATUS = "grep -E '^(Uid|Gid|Groups|Cap...|NoNewPrivs|Seccomp|Umask):' /proc/self/status"
# Members of `inspect` that differ between any two containers.
_VARYING = ("Pid", "NetworkSettings", "GraphDriver")


def process(engine):
    """What a process sees of itself without any option."""
    engine.docker("run", "-d", "--name", "plain", IMAGE, "sleep", "999")
    for name, script in {
        "environment": "env | sort",
        "status": STATUS,
        "directory": "pwd",
        # /dev/core depends on whether the kernel has /proc/kcore.
        "devices": "ls /dev | grep -vx core",
        "hostname": "hostname; cat /etc/hostname",
        "hosts": "grep -v 172.17 /etc/hosts | tr '\\t' ' ' | sort",
        "marker": "ls -a / | grep env",
        "shm": "df -k /dev/shm | tail -1 | awk '{print $2}'",
        "mounts": "awk '{print $2, substr($4, 1, 2)}' /proc/mounts | grep -v cgroup | sort",
        "sysctls": "cd /proc/sys/net/ipv4; cat ip_unprivileged_port_start ping_group_range",
        "first_process": "tr '\\0' ' ' </proc/1/cmdline",
    }.items():
        engine.see(name, engine.inside("plain", script))
    engine.see_json("inspect", engine.api.inspect_container("plain"), ignored=_VARYING)
    (listed,) = engine.api.containers()
    engine.see_json("list", listed, ignored=("Created", "Status", "NetworkSettings"))


def run_options(engine):
    """Common options of `docker run`."""
    for name, (script, *options) in {
        "user": (f"{STATUS}; echo $HOME", "--user", "web", "--group-add", "7"),
        "numeric_user": ("id; echo $HOME", "--user", "1234:55"),
        "capabilities": (STATUS, "--cap-drop", "ALL", "--cap-add", "NET_ADMIN"),
        "no_new_privileges": (STATUS, "--security-opt", "no-new-privileges"),
        "workdir": ("pwd", "-w", "/new/place"),
        "read_only": ("touch /x || touch /run/x && echo run", "--read-only", "--tmpfs", "/run"),
        "tmpfs": ("grep ' /x ' /proc/mounts | cut -d' ' -f3,4", "--tmpfs", "/x:size=1m,mode=700"),
        "volume": ("ls /www", "-v", "data:/www"),
        "domain": (
            "hostname; grep shop /etc/hosts | cut -f2",
            "-h",
            "web",
            "--domainname",
            "shop.test",
        ),
        "add_host": ("grep -w db /etc/hosts | tr '\\t' ' '", "--add-host", "db:192.0.2.7"),
        "dns": (
            "grep -v '^#' /etc/resolv.conf | grep . | sort",
            "--dns",
            "192.0.2.53",
            "--dns-search",
            "a.test",
            "--dns-option",
            "ndots:2",
        ),
        "ulimit": ("ulimit -n; ulimit -Hn", "--ulimit", "nofile=100:200"),
        "sysctl": ("cat /proc/sys/net/core/somaxconn", "--sysctl", "net.core.somaxconn=77"),
        "init": ("echo $PPID", "--init"),
        "no_network": ("ls /sys/class/net; ip -o -4 addr | wc -l", "--network", "none"),
        "host_network": ("ip -o -4 addr show eth0 | awk '{print $4}'", "--network", "host"),
        "exit_code": ("exit 7",),
    }.items():
        engine.see(name, engine.once(script, *options))
    for name, command in (("missing_program", "nowhere"), ("directory_as_program", "/etc")):
        engine.see(name, engine.attempt("run", "--rm", IMAGE, command).returncode)


def lifecycle(engine):
    """States and exit codes."""

    def see(step):
        state = engine.api.inspect_container("one")["State"]
        engine.see_json(step, state, ignored=("Pid",))

    engine.docker(
        "create",
        "--name",
        "one",
        "-p",
        "8080:80",
        IMAGE,
        "sh",
        "-c",
        "echo out; echo err >&2; exec sleep 999",
    )
    see("created")
    for step in (("start",), ("pause",), ("unpause",), ("restart", "-t", "0"), ("kill",)):
        engine.docker(*step, "one")
        if step == ("kill",):
            engine.docker("wait", "one")
        see(step[0])
    engine.see("kill_again", engine.accepts("kill", "one"))
    engine.see("exec_when_stopped", engine.accepts("exec", "one", "true"))
    done = engine.attempt("logs", "one")
    engine.see("logs", [set(done.stdout.split()) == {"out"}, set(done.stderr.split()) == {"err"}])
    engine.see("ports_when_stopped", engine.docker("port", "one"))
    engine.see("name_taken", engine.accepts("create", "--name", "one", IMAGE, "true"))


SCENARIOS = (process, run_options, lifecycle)
