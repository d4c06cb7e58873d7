"""Instructions and the cache, with real containers."""

import io
import json
import os
import socket
import tarfile

import pytest

from lab.host import HOST_ADDRESS
from tests.integration.node.conftest import eventually

EPOCH = ("--build-arg", "SOURCE_DATE_EPOCH=1700000000")
RANDOM = "cat /proc/sys/kernel/random/uuid"


@pytest.mark.capability("Dockerfile builder")
def test_multi_stage_build_runs_and_is_cached(node):
    """The second build runs nothing, and gives the same image."""
    context = node.context(
        f"""FROM bb:1 AS unused
RUN false
FROM bb:1 AS tool
RUN mkdir /out && {RANDOM} > /out/id && ln /out/id /out/same && chown 7:8 /out/id
FROM bb:1
ENV GREETING=hello
COPY --from=tool /out /opt
COPY --chown=web --chmod=u=rw,go= src/*.txt /app/
USER web
WORKDIR /home/new
RUN echo "$GREETING $(id -u) $HOME $PWD $(hostname)" > facts
RUN <<EOF
#!/bin/sh
echo script > from-script
EOF
""",
        {"src/a.txt": "a", "src/b.md": "b"},
    )
    node.build(context)
    first = node.image()["Id"]
    assert node.sh(
        "cat facts from-script; stat -c '%n %u:%g %a %h' /opt/same /app/*; stat -c %u ."
    ) == (
        "hello 1000 /www /home/new buildkitsandbox\nscript\n"
        "/opt/same 7:8 644 2\n/app/a.txt 1000:1000 600 1\n1000\n"
    )
    os.utime(context / "src/a.txt", (5, 5))
    node.build(context)
    assert node.image()["Id"] == first
    assert node.api.containers.list(all=True) == []
    node.wait_until_clean()


def test_copies_into_new_directories_keep_their_order(node):
    """The last source wins, also if it is named twice, and removed files do not come back."""
    files = {"a/sub/f": "a", "a/sub/only": "o", "b/sub/f": "b", "b/new/g": "g"}
    dockerfile = """FROM bb:1
RUN mkdir -p /one/new && touch /one/new/old
RUN rm -r /one
COPY a b /one/
COPY --chown=7:8 a b a /two/
"""
    node.build(node.context(dockerfile, files))
    script = "cat /one/sub/f /two/sub/f; ls /one/new; stat -c %u:%g /two/new/g /two/sub/only"
    assert node.sh(script) == "bag\n7:8\n7:8\n"


def test_layers_have_whiteouts_and_no_mount_points(node):
    """What the runtime creates for its mounts stays out, and what the step writes there stays."""
    node.build("""FROM bb:1
RUN --mount=type=cache,target=/var/cache/x --mount=type=tmpfs,target=/etc/tmp \\
    --mount=target=/src test -f /src/Dockerfile -a ! -e /.dockerenv && touch /var/cache/x/a
RUN rm -r /www /bin/vi && mkdir /www && touch /www/new && echo name > /etc/hostname
""")
    assert [sorted(layer) for layer in node.layers()[1:]] == [
        [],
        ["bin", "bin/.wh.vi", "etc", "etc/hostname", "www", "www/.wh..wh..opq", "www/new"],
    ]
    assert node.sh("ls /www") == "new\n"


def test_links_stay_inside_the_context_and_the_image(node):
    """An absolute link means the source's or the step's own root."""
    outside = node.host.root / "outside"
    outside.mkdir()
    (outside / "file").write_text("of the node")
    files = {"escape": f"->{outside}", "data": "data"}
    for instruction in ("COPY escape/file /", "RUN --mount=source=escape/file,target=/f true"):
        assert "not found" in node.build(
            node.context(f"FROM bb:1\n{instruction}", files), fails=True
        )
    dockerfile = f"FROM bb:1\nRUN ln -s ../../..{outside} /to\nCOPY data /to/\n"
    node.build(node.context(dockerfile, files))
    assert node.sh(f"ls {outside}") == "data\n"
    assert list(outside.iterdir()) == [outside / "file"]


def test_add_extracts_archives_and_link_ignores_the_layers_below(node):
    """A linked layer is taken from the cache although the step before it has changed."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:xz") as tar:
        member = tarfile.TarInfo("deep/file")
        member.uid = 33
        tar.addfile(member)
    dockerfile = "FROM bb:1\nARG N\nRUN echo $N > /n\nADD --link a.tar.xz plain /x/\n"
    context = node.context(dockerfile, {"a.tar.xz": archive.getvalue(), "plain": "text"})
    node.build(context, "--build-arg", "N=1")
    before = node.image()["RootFS"]["Layers"]
    node.build(context, "--build-arg", "N=2")
    after = node.image()["RootFS"]["Layers"]
    assert (before[1] == after[1], before[2] == after[2]) == (False, True)
    assert node.sh("stat -c %u /x/deep/file; cat /x/plain /n") == "33\ntext2\n"


def test_secrets_reach_no_disk(node):
    """While the step runs, the node's state has the secret neither as a file nor as a variable."""
    context = node.context("""FROM bb:1
RUN --mount=type=secret,id=t,uid=5 --mount=type=secret,id=t,env=TOKEN \\
    test "$(cat /run/secrets/t)" = "$TOKEN" -a ${#TOKEN} = 12 && stat -c %u /run/secrets/t > /uid \\
    && { sleep 7001 || true; }
""")
    search = f"find {node.host.state} -xdev -type f -exec grep -ls very-secret! {{}} +"
    options = ("-t", "out", "--secret", "id=t,env=T")
    with node.begin_build(context, *options, env={"T": "very-secret!"}) as build:
        eventually(lambda: build.poll() is not None or node.is_running(7001))
        assert node.host.exec("sh", "-c", search, check=False).stdout == ""
        for pid in node.host.exec("pgrep", "-fx", "sleep 7001", check=False).stdout.split():
            node.host.exec("kill", pid)
        output = build.communicate(timeout=60)[0]
    assert build.returncode == 0, output
    assert sorted(node.layers()[1]) == ["uid"]
    assert node.sh("cat /uid") == "5\n"
    assert node.host.exec("sh", "-c", search, check=False).stdout == ""
    missing = node.build("FROM bb:1\nRUN --mount=type=secret,id=u,required true", fails=True)
    assert "secret u: not found" in missing


def test_ssh_mount_is_a_socket_of_its_owner(node):
    """The socket is named in the environment, and leaves nothing in the layer."""
    path = node.host.root / "agent"
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(path))
        agent.listen()
        dockerfile = "FROM bb:1\nRUN --mount=type=ssh,uid=9 stat -c '%F %u %a' $SSH_AUTH_SOCK > /s"
        node.build(dockerfile, "--ssh", f"default={path}")
    assert node.sh("cat /s") == "socket 9 600\n"
    assert sorted(node.layers()[1]) == ["s"]


def test_networks(node):
    """A step is on the bridge, on no network, or on the node's."""
    node.build(
        f"""FROM bb:1
RUN ip route | grep -q default && grep -q '10.1.2.3.db' /etc/hosts
RUN --network=none test -z "$(ip route)"
RUN --network=host ip address | grep -q {HOST_ADDRESS}
""",
        *("--add-host", "db:10.1.2.3"),
    )
    node.wait_until_clean()


def test_stages_run_in_parallel_and_share_a_cache_mount(node):
    """Each stage waits for the other's file."""
    wait = "RUN --mount=type=cache,target=/c touch /c/{} && until [ -e /c/{} ]; do sleep .02; done"
    node.build(
        f"FROM bb:1 AS a\n{wait.format('a', 'b')}\nFROM bb:1\n{wait.format('b', 'a')}\n"
        "COPY --from=a /www /a\nRUN --mount=type=cache,target=/c,ro ls /c > /seen"
    )
    assert node.sh("cat /seen") == "a\nb\n"
    node.build("FROM bb:1\nRUN --mount=type=cache,target=/c ls /c > /seen", "--no-cache")
    assert node.sh("cat /seen") == ""


def test_failure_names_line_and_output_and_stops_other_stages(node):
    """The error has the last lines, not the first."""
    output = node.build(
        "FROM bb:1 AS a\nRUN sleep 7002\nFROM bb:1\nRUN seq 100; exit 3\nCOPY --from=a /www /",
        "--quiet",
        fails=True,
    )
    assert "Dockerfile:4: " in output
    assert "exit code: 3\n> 81\n" in output
    assert not node.is_running(7002)
    node.wait_until_clean()


def test_misses_are_explained(node):
    """The explanation names the file, the variable, or the earlier step."""
    context = node.context("FROM bb:1\nCOPY d /explained\nARG V\nRUN true", {"d/a": "1", "d/b": ""})
    node.build(context, "--build-arg", "V=1")
    assert "the variable V changed" in node.build(context, "--explain-cache", "--build-arg", "V=2")
    (context / "d/a").write_text("2")
    (context / "d/b").unlink()
    output = node.build(context, "--explain-cache", "--build-arg", "V=2")
    assert "d/a changed, d/b was removed" in output
    assert "the step in line 2 was rebuilt" in output


def test_cache_outlives_the_image_and_a_filter_skips_it(node):
    """After the image is removed, its layers are unpacked from the cache's archives."""
    dockerfile = f"FROM bb:1 AS a\nRUN {RANDOM} > /a\nFROM a AS b\nRUN {RANDOM} > /b\n"
    node.build(dockerfile)
    first = node.sh("cat /a /b").split()
    node.api.images.remove("out")
    node.build(dockerfile + "RUN cp /a /c")
    assert node.sh("cat /c /b").split() == first
    node.build(dockerfile, "--no-cache-filter", "b")
    second = node.sh("cat /a /b").split()
    assert (second[0] == first[0], second[1] == first[1]) == (True, False)


def test_cache_from_a_loaded_image_skips_other_stages(node):
    """The node has neither the cache nor the image when it loads the archive."""
    context = node.context(
        f"FROM bb:1 AS a\nRUN {RANDOM} > /a\nFROM bb:1\nCOPY --from=a /a /\nCOPY f /\n", {"f": "1"}
    )
    node.build(context, "--build-arg", "BUILDKIT_INLINE_CACHE=1")
    built = node.sh("cat /a")
    node.docker("save", "-o", str(node.host.root / "out.tar"), "out")
    node.api.images.remove("out")
    node.prune()
    assert node.cache() == []
    node.docker("load", "-i", str(node.host.root / "out.tar"))
    (context / "f").write_text("2")
    node.build(context, "--cache-from", "out")
    assert node.sh("cat /a /f") == built + "2"
    assert [record["Description"] for record in node.cache()] == ["COPY f /"]


def test_source_date_epoch_gives_equal_digests(node):
    """Neither the cache nor the times of the context's files count."""
    context = node.context("FROM bb:1\nWORKDIR /w\nCOPY f .\nRUN cp f g\nLABEL a=b", {"f": "1"})

    def identity():
        state = json.loads((node.host.state / "images/state.json").read_text())
        image_id = node.image()["Id"]
        return image_id, state["images"][image_id]["manifest"]

    node.build(context)
    node.build(context, *EPOCH)
    first = identity()
    assert node.image()["Created"].startswith("2023-11-14T22:13:20")
    assert node.sh("stat -c %Y /w/f /w/g /w") == "1700000000\n" * 3
    node.api.images.remove("out")
    os.utime(context / "f", (5, 5))
    node.build(context, "--no-cache", *EPOCH)
    assert identity() == first


def test_concurrent_builds_run_a_step_once_and_survive_removals(node):
    """A prune and the removal of the base image take nothing from running builds."""
    node.build(f"FROM bb:1\nRUN {RANDOM} > /base", "-t", "leased")
    node.api.images.remove("out")
    context = node.context(
        f"FROM leased\nRUN {RANDOM} > /id\nRUN sleep 7003 || true\nRUN cat /base /id > /copy"
    )
    with (
        node.begin_build(context, "-t", "c0") as first,
        node.begin_build(context, "-t", "c1") as second,
    ):
        for build in (first, second):
            assert any("RUN sleep" in line for line in build.stdout)
        eventually(lambda: node.is_running(7003))
        node.api.images.remove("leased")
        node.prune()
        (pid,) = node.host.exec("pgrep", "-fx", "sleep 7003").stdout.split()
        node.host.exec("kill", pid)
        outputs = [build.communicate(timeout=60)[0] for build in (first, second)]
    assert (first.returncode, second.returncode) == (0, 0), outputs
    assert node.sh("cat /copy", "c0") == node.sh("cat /base /id", "c1")


def test_deep_image(node):
    """More layers than the options of a mount can name by their paths."""
    steps = "".join(f"COPY f /deep/{number}\n" for number in range(130))
    node.build(node.context(f"FROM bb:1\n{steps}RUN ls /deep | wc -l > /n", {"f": ""}))
    assert node.sh("cat /n") == "130\n"


def test_foreign_platform_needs_an_emulator_only_for_run(node):
    """No machine has an emulator for this architecture."""
    platform = ("--platform", "linux/wasm")
    node.build("FROM scratch\nCOPY Dockerfile /", *platform)
    assert node.image()["Architecture"] == "wasm"
    output = node.build("FROM 127.0.0.1:1/bb:1", *platform, fails=True)
    assert "only for" not in output
    node.build("FROM bb:1", "-t", "127.0.0.1:1/bb:1")
    output = node.build("FROM 127.0.0.1:1/bb:1", *platform, fails=True)
    assert "this node has the image only for linux/" in output
    assert "no emulator" in node.build("FROM scratch\nRUN true", *platform, fails=True)


def test_a_build_argument_must_be_text(node):
    """The error names the argument."""
    assert '"A" is not UTF-8' in node.build("FROM bb:1", "--build-arg", "A=\udcff", fails=True)
