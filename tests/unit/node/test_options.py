"""What the command line and the configuration file of `swarmd` become."""

import re
import tomllib

import pytest

from node.settings import options
from node.settings.configtext import default_text
from node.settings.options import make_parser, parse_options, read_options, reloaded
from proto.errors import InvalidError
from proto.objects import Driver, Ulimit
from worker.images.registriesconf import mirrors_of, registries_text


def test_reads_ask_a_majority_unless_leases_are_asked_for():
    """The safe way is the default; the option says what it risks."""
    config = parse_options([])
    assert not config.has_lease_reads
    config = parse_options(["--lease-reads"])
    assert config.has_lease_reads


def test_the_command_line_wins_over_the_file(tmp_path):
    """The file has the options by their names; truth values are flags."""
    file = tmp_path / "swarmd.json"
    file.write_text('{"debug": true, "lease-reads": false, "raft-tick": 0.2, "group": "ops"}')
    config = read_options(["--config-file", str(file), "--group", "admins"])
    assert (config.is_debug, config.has_lease_reads) == (True, False)
    assert (config.raft_tick_seconds, config.group) == (0.2, "admins")


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ('{"debgu": true}', r'swarmd\.json: unknown key "debgu"; did you mean debug\?$'),
        (
            '{"log-optz": {"a": "b"}}',
            r'swarmd\.json: unknown key "log-optz"; did you mean log-opts',
        ),
        ('{"zzz": [1]}', r'swarmd\.json: unknown key "zzz"$'),
        ('{"raft-tick": "fast"}', r'swarmd\.json: key "raft-tick": must be seconds'),
        ('{"debug": [1]}', r"swarmd\.json: not a JSON object of options"),
        ("debug: true", r"swarmd\.json: not a JSON object of options"),
        ("\xff", r"swarmd\.json: not a JSON object of options"),
        (None, r"cannot read the configuration file .*swarmd\.json: No such file"),
    ],
)
def test_a_faulty_file_is_named(tmp_path, text, sentence):
    """What is wrong in the file is not taken for a fault of the command line."""
    file = tmp_path / "swarmd.json"
    if text is not None:
        file.write_text(text, encoding="latin-1")
    with pytest.raises(InvalidError, match=sentence):
        read_options([f"--config-file={file}"])


DAEMON_JSON = """{
  "log-driver": "local", "log-opts": {"max-size": "5m"},
  "userns-remap": "default",
  "default-ulimits": {"nofile": {"Name": "nofile", "Hard": 2048, "Soft": 1024}},
  "registry-mirrors": ["https://mirror.example"], "insecure-registries": ["registry:5000"],
  "dns": ["10.0.0.2"], "dns-search": ["example"], "dns-opts": ["timeout:1"],
  "bip": "10.9.0.0/24",
  "default-address-pools": [{"base": "10.10.0.0/16", "size": 24}],
  "labels": ["disk=ssd", "gpu"],
  "icc": false, "live-restore": true, "log-level": "debug",
  "node-generic-resources": ["gpu=2"], "storage-driver": "overlay2",
  "ip": "0.0.0.0", "default-runtime": "runc"
}"""


def test_the_file_of_dockerd(tmp_path):
    """Its keys have their effect; those without any are named."""
    file = tmp_path / "daemon.json"
    file.write_text(DAEMON_JSON)
    config = read_options(["--config-file", str(file)])
    defaults = config.defaults
    assert defaults.log == Driver(name="local", options={"max-size": "5m"})
    assert defaults.ulimits == (Ulimit(name="nofile", soft=1024, hard=2048),)
    assert (defaults.nameservers, defaults.search_domains) == (("10.0.0.2",), ("example",))
    assert defaults.dns_options == ("timeout:1",)
    assert (config.userns_remap, config.pool, config.is_debug) == ("default", "10.9.0.0/24", True)
    assert config.registry_mirrors == ("https://mirror.example",)
    assert config.insecure_registries == ("registry:5000",)
    assert config.labels == {"disk": "ssd", "gpu": ""}
    assert not config.is_bridge_open
    subnets = config.address_pools.candidates()
    assert [str(next(subnets)) for _ in range(2)] == ["10.10.0.0/24", "10.10.1.0/24"]
    assert config.ignored_keys == ("storage-driver",)


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        (
            '{"no-new-privileges": true}',
            '"no-new-privileges" is a security setting that this version of Swarm does not support',
        ),
        ('{"live-restore": false}', "always keep running when"),
        ('{"ip": "127.0.0.1"}', 'published on all addresses of this node, not only on "127.0.0.1"'),
        ('{"default-runtime": "runsc"}', '"runsc" may isolate containers more'),
        ('{"hosts": ["tcp://0.0.0.0:2375"]}', "only unix:///path is supported"),
        ('{"log-driver": "splunk"}', 'logging driver "splunk" is not available'),
        ('{"log-opts": {"max-size": 5}}', "log-opts: Expected `str`, got `int`"),
        ('{"default-ulimits": {"files": {"Hard": 1, "Soft": 1}}}', "invalid ulimit type: files"),
        ('{"dns": ["here"]}', 'key "dns": "here": not a valid IP address'),
        ('{"default-address-pools": [{"base": "10.0.0.0/24", "size": 16}]}', "must be 24 to 29"),
        ('{"labels": ["=x"]}', 'key "labels": "=x": expected NAME=VALUE'),
        ('{"userns-remap": "dockremap"}', 'key "userns-remap": dockremap: only default'),
    ],
)
def test_keys_of_dockerd_that_cannot_be_followed(tmp_path, text, sentence):
    """Nobody is to believe in a setting that does not hold."""
    file = tmp_path / "daemon.json"
    file.write_text(text)
    with pytest.raises(InvalidError, match=re.escape(sentence)):
        read_options(["--config-file", str(file)])


def test_unknown_key_set_to_false_is_reported_as_ignored(tmp_path):
    """It does not stop the daemon, but the log and --check name it."""
    file = tmp_path / "swarmd.toml"
    file.write_text("debgu = false\ndebug = false\n")
    assert read_options(["--config-file", str(file)]).ignored_keys == ("debgu",)


def test_a_file_in_toml(tmp_path):
    """It has the same keys, and says what is wrong in its own terms."""
    file = tmp_path / "swarmd.toml"
    file.write_text('debug = true\ndns = ["10.0.0.2"]\n[log-opts]\nmax-size = "5m"\n')
    config = read_options(["--config-file", str(file)])
    assert (config.is_debug, config.defaults.nameservers) == (True, ("10.0.0.2",))
    assert config.defaults.log == Driver(name="", options={"max-size": "5m"})
    file.write_text("debug = yes")
    with pytest.raises(InvalidError, match=r"swarmd\.toml: not a TOML file of options: Invalid"):
        read_options(["--config-file", str(file)])


def test_the_printed_file_has_every_option_with_its_default(tmp_path):
    """As it is, and with all its lines in force."""
    text = default_text(make_parser())
    whole, lines = tmp_path / "whole.toml", tmp_path / "lines.toml"
    whole.write_text(text)
    in_force = re.findall(r"^# ([a-z-]+ = .*)$", text, re.MULTILINE)
    lines.write_text("\n".join(in_force))
    assert read_options(["--config-file", str(whole)]) == parse_options([])
    assert read_options(["--config-file", str(lines)]) == parse_options([])
    assert len(in_force) == len(make_parser().format_usage().split("[-")) - 8


def test_two_files_are_refused(tmp_path, monkeypatch):
    """One of them would be ignored without a word."""
    for name, place in (("CONFIG_FILE", "a.toml"), ("JSON_FILE", "a.json")):
        (tmp_path / place).write_text("")
        monkeypatch.setattr(options, name, tmp_path / place)
    with pytest.raises(InvalidError, match=r"two configuration files, .*a\.toml and .*a\.json"):
        read_options([])


def test_registries():
    """The machine's own list stays; mirrors are those of Docker Hub."""
    mirrors = ("https://mirror.example/", "http://plain:5000", "registry:5000")
    text = registries_text('short-name-mode = "permissive"\n', mirrors, ("registry:5000",))
    found = tomllib.loads(text)
    assert found == {
        "short-name-mode": "permissive",
        "registry": [
            {"location": "registry:5000", "insecure": True},
            {
                "location": "docker.io",
                "mirror": [
                    {"location": "mirror.example", "insecure": False},
                    {"location": "plain:5000", "insecure": True},
                    {"location": "registry:5000", "insecure": True},
                ],
            },
        ],
    }
    assert mirrors_of(text, "docker.io/library/web") == (
        ("mirror.example/library/web", False),
        ("plain:5000/library/web", True),
        ("registry:5000/library/web", True),
    )
    assert mirrors_of(text, "docker.iox/web") == ()
    for mirror in ("ftp://a", 'a"b', "https://a/b?c", "https://u:p@a"):
        with pytest.raises(InvalidError, match="--registry-mirror"):
            registries_text("", (mirror,), ())


def test_a_running_daemon_takes_over_what_it_can():
    """The rest is named, and stays as it was."""
    running = parse_options(["--group", "ops"])
    read = parse_options(["--debug", "--default-advertise-addr", "eth1", "--bip", "10.9.0.0/24"])
    now, fixed = reloaded(running, read)
    assert (now.is_debug, now.default_advertise_addr) == (True, "eth1")
    assert (now.group, now.pool) == ("ops", "")
    assert fixed == ("group", "bip")


def test_several_daemons_are_told_apart():
    """By the state directory, or by a name that is given; the default has the plain names."""
    plain, other = parse_options([]), parse_options(["--state-dir", "/srv/b"])
    assert (plain.instance.bridge, plain.cgroup_parent) == ("gwbr", "/swarm")
    assert plain.instance.data_path_port == 4789
    assert other.instance.bridge == f"gwbr-{other.instance.suffix}"
    assert other.cgroup_parent == f"/swarm-{other.instance.suffix}"
    assert other.instance.data_path_port != 4789
    named = parse_options(["--state-dir", "/srv/b", "--instance", "blue"])
    assert (named.instance.bridge, named.cgroup_parent) == ("gwbr-blue", "/swarm-blue")
    with pytest.raises(InvalidError, match="up to 8 lower-case letters"):
        parse_options(["--instance", "Blue!"])


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("swarmd.toml", "# Zürich\r\ndebug = true\r\nhost-firewall = false\r\n"),
        ("swarmd.json", '{"debug": true,\r\n"host-firewall": "off"}\r\n'),
    ],
)
def test_a_file_from_a_windows_editor_reads_like_a_clean_one(tmp_path, name, text, encoding):
    """It may have CRLF and a byte order mark."""
    (tmp_path / name).write_bytes(text.encode(encoding))
    expected = parse_options(["--debug", "--host-firewall=off"])
    assert read_options(["--config-file", str(tmp_path / name)]) == expected


def test_a_file_in_another_encoding_is_named_with_its_line(tmp_path):
    """Latin-1 cannot be told from others."""
    (tmp_path / "swarmd.toml").write_bytes("debug = true\n# Zürich\n".encode("latin-1"))
    with pytest.raises(InvalidError, match="line 2 is not valid UTF-8"):
        read_options(["--config-file", str(tmp_path / "swarmd.toml")])
