"""Files written for a container, and what its log, conmon and the kernel's files say."""

import datetime as dt
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from engine.schema.read import read
from proto.errors import InvalidError, RuntimeFailedError
from proto.ids import ContainerID
from proto.objects import Mount
from proto.sessions.logs import LogRecord
from worker.runtime import conmon
from worker.runtime.api import ContainerConfig, ContainerLimits
from worker.runtime.conmon import Binaries
from worker.runtime.directory import ContainerDirectory
from worker.runtime.linux import cgroups
from worker.runtime.logs import logfile
from worker.runtime.mounts import rootfs
from worker.runtime.spec import network_files, ocispec
from worker.runtime.spec.hostfacts import HostFacts
from worker.runtime.spec.limits import resources_of
from worker.runtime.spec.seccomp_cache import ANNOTATION, FilterCache
from worker.runtime.spec.users import ProcessUser
from worker.task.container import PlannedMount, container_mount

ID = ContainerID("ab" * 32)


def config(**fields: object) -> ContainerConfig:
    """A config with the fields that matter."""
    return ContainerConfig(id=ID, argv=("run",), **fields)  # type: ignore[arg-type]  # a table


def test_hosts():
    """The usual names, the extra ones, and the container's own address with both names."""
    extra = ("10.0.0.9 db db.local", "fd00::9  six")
    own = config(hosts=extra, address="10.0.0.5/24", netns_path="/n")
    text = network_files.hosts(own, "web.example", "10.9.9.9 machine\n")
    assert text.splitlines()[0] == "127.0.0.1\tlocalhost"
    assert text.splitlines()[6:] == [
        "10.0.0.9\tdb db.local",
        "fd00::9\tsix",
        "10.0.0.5\tweb.example web",
    ]
    shared = network_files.hosts(config(hosts=extra[:1]), "machine", "10.9.9.9 machine\n")
    assert shared == "10.9.9.9 machine\n10.0.0.9\tdb db.local\n"


HOST = """\
# comment
domain first.example
search a.example b.example
nameserver 127.0.0.53
nameserver 10.0.0.2
nameserver ::1
nameserver fe80::1%eth0
options edns0 trust-ad
"""


def test_resolver_of_the_host():
    """Without a wish the host's is taken, but no loopback server."""
    assert network_files.resolv_conf(config(netns_path="/n"), HOST) == (
        "nameserver 10.0.0.2\nsearch a.example b.example\noptions edns0 trust-ad\n"
    )


def test_resolver_in_the_hosts_network():
    """There a loopback server is the same as outside."""
    ours = config(netns_path="")
    assert network_files.resolv_conf(ours, "nameserver 127.0.0.1\n") == "nameserver 127.0.0.1\n"


def test_resolver_as_wished():
    """Each list replaces the host's; a single dot empties the search list."""
    wished = config(nameservers=("127.0.0.11",), search_domains=(".",), dns_options=("ndots:0",))
    assert network_files.resolv_conf(wished, HOST) == "nameserver 127.0.0.11\noptions ndots:0\n"


def test_our_resolver_answers_short_names_first():
    """The host's options stay; only who sets ndots himself gets another one."""
    ours = config(nameservers=("127.0.0.11",), search_domains=(".",))
    own = config(nameservers=("127.0.0.11",), search_domains=(".",), dns_options=("ndots:2",))

    assert network_files.resolv_conf(ours, HOST) == (
        "nameserver 127.0.0.11\noptions edns0 trust-ad ndots:0\n"
    )
    assert network_files.resolv_conf(own, HOST) == "nameserver 127.0.0.11\noptions ndots:2\n"


def test_stub_resolver():
    """Only a host with nothing but loopback servers has a stub."""
    assert network_files.has_only_loopback("nameserver 127.0.0.53\nnameserver ::1\n")
    assert not network_files.has_only_loopback(HOST)
    assert not network_files.has_only_loopback("")
    assert not network_files.is_loopback("nonsense")


def line(second: int, stream: str, tag: str, data: str) -> bytes:
    """One line of the log file."""
    return f"2026-11-24T03:53:{second:02}.000000007+00:00 {stream} {tag} {data}\n".encode()


BASE = int(dt.datetime(2026, 11, 24, 3, 53, tzinfo=dt.UTC).timestamp()) * 10**9 + 7


def merged(*lines: bytes) -> list[LogRecord]:
    """What a merger makes of the lines, with what is left in the end."""
    merger = logfile.Merger()
    pieces = [logfile.parse(text) for text in lines]
    records = [merger.feed(piece) for piece in pieces if piece]
    return [*(record for record in records if record), *merger.flush()]


def test_log_lines():
    """Whole lines, parts of both streams mixed, an empty end, and a line never ended."""
    assert merged(
        line(1, "stdout", "F", "whole"),
        line(2, "stdout", "P", "be"),
        line(3, "stderr", "P", "er"),
        line(4, "stdout", "P", "gi"),
        line(5, "stderr", "F", "ror"),
        line(6, "stdout", "F", "n"),
        line(7, "stdout", "P", "x"),
        line(8, "stdout", "F", ""),
        line(9, "stderr", "P", "no end "),
    ) == [
        LogRecord(BASE + 1 * 10**9, "stdout", b"whole\n"),
        LogRecord(BASE + 3 * 10**9, "stderr", b"error\n"),
        LogRecord(BASE + 2 * 10**9, "stdout", b"begin\n"),
        LogRecord(BASE + 7 * 10**9, "stdout", b"x\n"),
        LogRecord(BASE + 9 * 10**9, "stderr", b"no end "),
    ]


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"\n",
        b"2026-11-24T03:53:14.599484004+00:00 stdout F",
        b"2026-11-24T03:53:14.599484004+00:00 stdin F x\n",
        b"2026-11-24T03:53:14.599484004+00:00 stdout X x\n",
        b"2026-11-24 stdout F x\n",
        b"2026-99-24T03:53:14.599484004+00:00 stdout F x\n",
        b"2026-11-24T03:53:14.59948400x+00:00 stdout F x\n",
        b"\xff\xff stdout F x\n",
    ],
)
def test_damaged_line(text: bytes):
    """A line that conmon could not write whole is skipped."""
    assert logfile.parse(text) is None


@given(st.binary(max_size=60))
def test_any_line_is_survived(data: bytes):
    """No bytes in a log stop its reader."""
    piece = logfile.parse(b"2026-11-24T03:53:14.599484004+00:00 stdout F " + data)
    assert piece is not None
    assert piece.data == data
    logfile.parse(data)


def test_time_zone():
    """Times with an offset are the same moment."""
    assert logfile.time_ns("2026-11-24T05:53:00.000000007+02:00") == BASE


def test_line_without_end_is_given_in_parts():
    """A line that is longer than the limit does not fill the memory."""
    piece = logfile.Piece(1, "stdout", is_partial=True, data=bytes(logfile.LINE_BYTES_MAX))
    merger = logfile.Merger()
    record = merger.feed(piece)
    assert record is not None
    assert len(record.data) == logfile.LINE_BYTES_MAX
    assert merger.flush() == []


def test_counting_backwards():
    """Ended lines count once, parts belong to what follows them, an open end is a line."""
    scan = logfile.TailScan(2)
    for text, count in (
        (line(9, "stderr", "P", "open"), 1),
        (line(8, "stdout", "F", "end"), 2),
        (line(7, "stdout", "P", "of"), 2),
        (line(6, "stderr", "P", "still"), 2),
        (b"damaged\n", 2),
    ):
        scan.feed(text)
        assert scan.lines == count
        assert not scan.is_done
    scan.feed(line(5, "stdout", "F", "before"))
    assert scan.is_done


@pytest.mark.parametrize(
    ("program", "message", "sentence"),
    [
        (
            "nosuch",
            "executable file `nosuch` not found in $PATH: No such file or directory\n",
            'exec: "nosuch": executable file not found in $PATH',
        ),
        (
            "/bin/nosuch",
            "executable file `/bin/nosuch` not found in $PATH: No such file or directory\n",
            'exec: "/bin/nosuch": stat /bin/nosuch: no such file or directory',
        ),
        (
            "nosuch",
            (
                'time="2026" level=error msg="runc create failed: unable to start container '
                'process: exec: \\"nosuch\\": executable file not found in $PATH"\n'
            ),
            'exec: "nosuch": executable file not found in $PATH',
        ),
        (
            "/bin/nosuch",
            "executable file `/bin/nosuch` not found: No such file or directory\n",
            'exec: "/bin/nosuch": stat /bin/nosuch: no such file or directory',
        ),
        (
            "/a: b",
            "the path `/a: b` exists but it is not executable: Operation not permitted\n",
            'exec: "/a: b": permission denied',
        ),
        (
            "/etc",
            "the path `/etc` is not a regular file: Operation not permitted\n",
            'exec: "/etc": permission denied',
        ),
        (
            "",
            "cannot find `` in $PATH: No such file or directory\n",
            'exec: "": executable file not found in $PATH',
        ),
        (
            "/etc",
            "open executable: Operation not permitted\n",
            'exec: "/etc": permission denied',
        ),
        (
            "",
            "open executable: Operation not permitted\n",
            'exec: "": executable file not found in $PATH',
        ),
        (
            "x",
            "write `/var/x`: No space left on device\n",
            "the disk is full: write `/var/x`: No space left on device",
        ),
        (
            "x",
            "chdir: Permission denied",
            'cannot change to the working directory "/w": chdir: Permission denied',
        ),
        ("x", "first\nlast `y`: why\n", "last `y`: why"),
        ("x", "", "the container runtime failed without a message"),
    ],
)
def test_failures(program: str, message: str, sentence: str):
    """The last words of crun and runc become Docker's, or stay as they are."""
    wanted = ContainerConfig(id=ID, argv=(program,), working_dir="/w")
    assert conmon.failure(message, wanted).message == sentence


@pytest.mark.parametrize(
    ("reported", "sentence"),
    [
        (b"", "conmon exited before the container was created"),
        (b"garbage", "conmon exited before the container was created: garbage"),
        (b'{"data": -1, "message": "why \\n"}', "why"),
        (b'{"data": -1, "message": "w\xff"}', "w\N{REPLACEMENT CHARACTER}"),
    ],
)
def test_reports(reported: bytes, sentence: str):
    """What conmon says instead of a PID."""
    with pytest.raises(RuntimeFailedError) as caught:
        conmon._pid_of(reported, config())
    assert caught.value.message == sentence
    assert conmon._pid_of(b'{"data": 42}', config()) == 42


def test_command_of_the_monitor():
    """A terminal and an open stdin are conmon's affair; so is that nothing is logged."""
    directory = ContainerDirectory(Path("/c/x"), Path("/run/crun/x"))
    binaries = Binaries("crun", "/usr/bin/crun", "/usr/bin/conmon")
    plain = conmon.command(binaries, config(), directory)
    assert "--runtime-arg=--root=/run/crun" in plain
    assert "k8s-file:/c/x/log" in plain
    assert "-t" not in plain
    assert "-i" not in plain
    both = conmon.command(binaries, config(tty=True, open_stdin=True), directory)
    assert both[len(plain) :] == ["-t", "-i", "--leave-stdin-open"]


def test_overlay_options():
    """The highest layer comes first, and what separates options is escaped."""
    assert rootfs.overlay_options(("/l/a", "/l/b:c,d"), Path("/c")) == (
        "lowerdir=/l/b\\:c\\,d:/l/a,upperdir=/c/upper,workdir=/c/work,"
        "index=off,metacopy=off,redirect_dir=off"
    )


def test_cgroup_versions(tmp_path: Path):
    """Version 2 has its controllers at the top; a tree without processes is none."""
    with pytest.raises(RuntimeFailedError, match="no cgroup hierarchy is mounted"):
        cgroups.detect(tmp_path)
    for name in ("memory", "pids", "unified"):
        (tmp_path / name).mkdir()
    (tmp_path / "cpu").symlink_to("pids")
    for name in ("memory", "pids"):
        (tmp_path / name / "cgroup.procs").write_text("")
    first = cgroups.detect(tmp_path)
    assert first == cgroups.Layout(
        1, (tmp_path / "memory", tmp_path / "pids"), has_swap_limit=False
    )
    (tmp_path / "memory/memory.memsw.limit_in_bytes").write_text("")
    assert cgroups.detect(tmp_path).has_swap_limit
    (tmp_path / "cgroup.controllers").write_text("")
    assert cgroups.detect(tmp_path) == cgroups.Layout(2, (tmp_path,), has_swap_limit=False)
    (tmp_path / "pids/memory.swap.max").write_text("")
    assert cgroups.detect(tmp_path).has_swap_limit


@pytest.mark.parametrize(
    ("limits", "version", "expected"),
    [
        (ContainerLimits(), 1, {"pids": {"limit": 4096}}),
        (ContainerLimits(nano_cpus=1, pids=-1), 1, {"cpu": {"period": 100000, "quota": 1000}}),
        (
            ContainerLimits(nano_cpus=2_500_000_000, pids=-1),
            2,
            {"cpu": {"period": 100000, "quota": 250000}},
        ),
        (
            ContainerLimits(memory_bytes=5, swap_bytes=-1, pids=7),
            1,
            {"memory": {"limit": 5, "swap": -1}, "pids": {"limit": 7}},
        ),
        (ContainerLimits(memory_swappiness=0, pids=-1), 1, {"memory": {"swappiness": 0}}),
        (ContainerLimits(memory_swappiness=0, pids=-1), 2, {}),
        (ContainerLimits(pids=-1), 2, {}),
        (ContainerLimits(pids=5), 2, {"pids": {"limit": 5}}),
    ],
)
def test_limits(limits: ContainerLimits, version: int, expected: dict[str, object]):
    """Only what is limited is written, and only what the version has."""
    facts = HostFacts(cgroup_version=2 if version == 2 else 1)
    found = resources_of(limits, facts)
    assert {name: value for name, value in found.items() if name != "devices"} == expected


def test_a_node_may_give_its_containers_no_limit_of_processes():
    """By the daemon's option; what a service asks for counts all the same."""
    facts = HostFacts(cgroup_version=2, pids_default=0)
    assert "pids" not in resources_of(ContainerLimits(), facts)
    assert resources_of(ContainerLimits(pids=9), facts)["pids"] == {"limit": 9}


def test_open_files_are_not_the_daemon_s():
    """A container has the usual limits, whatever the daemon's are; a service changes them."""
    facts = HostFacts(cgroup_version=2)
    usual = {"type": "RLIMIT_NOFILE", "soft": 1_024, "hard": 524_288}
    few = HostFacts(cgroup_version=2, files_max=900)
    core = {"type": "RLIMIT_CORE", "soft": 0, "hard": 0}

    assert ocispec.process(config(), facts, ProcessUser())["rlimits"] == [usual]
    assert ocispec.process(config(), few, ProcessUser())["rlimits"] == [
        {"type": "RLIMIT_NOFILE", "soft": 900, "hard": 900}
    ]
    more = config(ulimits=(("core", 0, 0),))
    assert ocispec.process(more, facts, ProcessUser())["rlimits"] == [usual, core]
    other = config(ulimits=(("nofile", 5, 6),))
    assert ocispec.process(other, facts, ProcessUser())["rlimits"] == [
        {"type": "RLIMIT_NOFILE", "soft": 5, "hard": 6}
    ]


@pytest.mark.parametrize(
    ("options", "option", "option_before"),
    [
        ({}, "rro", "ro"),
        ({"ReadOnlyNonRecursive": True}, "ro", "ro"),
        ({"ReadOnlyForceRecursive": True}, "rro", None),
    ],
)
def test_how_far_a_bind_is_read_only(
    options: dict[str, bool], option: str, option_before: str | None
):
    """With all mounts below it where Linux can, unless told otherwise; or it is refused."""
    sent = {"Type": "bind", "Source": "/s", "Target": "/t", "ReadOnly": True}
    mount = read(Mount, sent | {"BindOptions": options})
    wanted = config(mounts=(container_mount(PlannedMount(mount=mount), None),))

    def option_on(*kernel: int) -> str:
        facts = HostFacts(cgroup_version=2, kernel=kernel)
        paths = ocispec.BundlePaths("", "", "", "", "")
        document = ocispec.build(wanted, facts, paths, ProcessUser(), None)
        return next(one["options"][-1] for one in document["mounts"] if one["destination"] == "/t")

    assert option_on(5, 12) == option
    if option_before is not None:
        assert option_on(5, 11) == option_before
    else:
        with pytest.raises(InvalidError, match=r'below "/t" .* the node has 5\.11'):
            option_on(5, 11)


@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_volume_for_all_of_etc_leaves_the_names_of_machines(is_read_only):
    """Unless nothing can be mounted on it, as the files for that would be missing."""
    sent = {"Type": "volume", "Source": "v", "Target": "/etc/", "ReadOnly": is_read_only}
    planned = PlannedMount(mount=read(Mount, sent))
    wanted = config(mounts=(container_mount(planned, None),))
    paths = ocispec.BundlePaths("", "", "", "", "")
    document = ocispec.build(wanted, HostFacts(cgroup_version=2), paths, ProcessUser(), None)
    targets = [one["destination"] for one in document["mounts"]]
    assert (targets.index("/etc") < targets.index("/etc/hosts")) == (not is_read_only)


def test_swap_that_cannot_be_limited():
    """A machine without a swap limit runs the container without it."""
    facts = HostFacts(cgroup_version=1, has_swap_limit=False)
    found = resources_of(ContainerLimits(memory_bytes=5, swap_bytes=9), facts)
    assert found["memory"] == {"limit": 5}


def test_environment():
    """Defaults, changes, removal, and the home directory unless the image has one."""
    facts = HostFacts(cgroup_version=1, hostname="machine")
    identity = ProcessUser(home="/home/x")
    assert ocispec.environment(config(), facts, identity) == (
        f"PATH={ocispec.DEFAULT_PATH}",
        "HOSTNAME=machine",
        "HOME=/home/x",
    )
    changed = config(env=("HOME=/h", "A=b=c", "PATH", "A=d"), tty=True, netns_path="/n")
    assert ocispec.environment(changed, facts, identity) == (
        f"HOSTNAME={ID[:12]}",
        "TERM=xterm",
        "HOME=/h",
        "A=d",
    )


def test_filters_are_learnt(tmp_path: Path):
    """Only whole filters, only crun's, and not more than the limit."""
    profile = msgspec.Raw(b'{"a":1}')
    cache = FilterCache("crun")
    cache.learn(profile, tmp_path)
    (tmp_path / "seccomp.bpf").write_bytes(b"1234567")
    cache.learn(profile, tmp_path)
    cache.learn(None, tmp_path)
    assert cache.annotations(profile) == {}
    (tmp_path / "seccomp.bpf").write_bytes(b"12345678")
    cache.learn(profile, tmp_path)
    assert cache.annotations(profile) == {ANNOTATION: "MTIzNDU2Nzg="}
    assert cache.annotations(None) == {}
    for number in range(40):
        cache.learn(msgspec.Raw(b"%d" % number), tmp_path)
    assert cache.annotations(profile) == {}
    other = FilterCache("runc")
    other.learn(profile, tmp_path)
    assert other.annotations(profile) == {}


def test_a_freeze_that_fails_is_taken_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """It has waited for seconds before, as a process may have used up its processor time."""
    pauses: list[float] = []
    monkeypatch.setattr(cgroups, "MOUNT_POINT", tmp_path)
    monkeypatch.setattr("time.sleep", pauses.append)
    (tmp_path / "cgroup.events").write_text("frozen 0\n")
    with pytest.raises(RuntimeFailedError, match="did not stop"):
        cgroups.freeze(cgroups.Layout(2, (tmp_path,), has_swap_limit=True), "/", is_frozen=True)
    assert (tmp_path / "cgroup.freeze").read_text() == "0"
    assert sum(pauses) > 1


@pytest.mark.parametrize(
    ("version", "expected"),
    [
        ("runc 1.1.5+ds1", False),
        ("runc 1.1.12-0ubuntu3", True),
        ("runc 1.3.6+ds1", True),
        ("runc", False),
        ("crun 1.28", False),
    ],
)
def test_only_a_newer_runc_reads_the_id_mappings_itself(version, expected):
    """It would warn in the container's output, while an older one fails without them."""
    assert Binaries(version.split()[0], "", "", version).reads_id_mappings == expected
