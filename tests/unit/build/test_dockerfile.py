"""From the text of a Dockerfile to a plan. The expected values are the reference's, or Docker's."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proto.errors import DockerfileError, InvalidError
from worker.build import plan as p
from worker.build.dockerfile.expansion import Expander
from worker.build.dockerfile.parser import DOCKERFILE_BYTES_MAX, parse
from worker.build.dockerfile.planner import plan_build
from worker.build.dockerfile.sources import git_source, without_credentials
from worker.images.formats.config import ImagePlatform

AMD64 = ImagePlatform("linux", "amd64")
BASES = {
    "bb": {"Env": ["PATH=/bin", "HOME=/root"], "Cmd": ["sh"]},
    "odd": {"user": "nobody", "CMD": "serve", "Shell": ["/bin/bash", "-ec"]},
    "triggers": {"OnBuild": ["COPY --from=tools /x /x", "ENV SEEN=1"]},
}


def planned(text, **options):
    """Plan a build, and supply the base images that it asks for."""
    dockerfile = parse(text if isinstance(text, bytes) else text.encode())
    options = p.PlanOptions(platform=AMD64, build_platform=AMD64, **options)
    images = {}
    while isinstance(plan := plan_build(dockerfile, options, images), p.MissingImages):
        images |= {
            image: json.dumps({"config": BASES[image.reference]}).encode() for image in plan.images
        }
    return plan


def last(text, **options):
    """Return the operation of the last instruction of a stage on `bb`."""
    return planned(f"FROM bb\n{text}", **options).stages[-1].steps[-1].operation


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("$A/${A}x/$Ax", "one/onex/"),
        (r"""'$A' "$A" \$A""", "$A one $A"),
        (r'"a\b\"\\"', 'a\\b"\\'),
        ("${N:-d}${N-d}${E:-e}${E-x}", "dde"),
        ("${A:+p}${E:+x}${E+q}${N+x}", "pq"),
        ("${N:-${E:-${A}}}", "one"),
        ("${F#*.} ${F##*.} ${F%.*} ${F%%.*}", "tar.gz gz a.tar a"),
        ("${F/./-} ${F//./-} ${F/t?r/}", "a-tar.gz a-tar-gz a..gz"),
        ("100$ $$ $1x", "100$  x"),
    ],
)
def test_expansion(word, expected):
    """Every form of the reference."""
    assert Expander("\\").word(word, {"A": "one", "E": "", "F": "a.tar.gz"}) == expected


def test_only_the_needed_stages_are_planned():
    """The unused stage has an image that does not exist, and a variable that would fail."""
    plan = planned(
        "FROM bb AS Base\nFROM missing AS unused\nENV A=${B:?}\nFROM bb AS tools\n"
        "FROM base\nCOPY --from=2 /a /a\nRUN --mount=from=TOOLS,target=/t true\n"
    )
    assert [(stage.index, stage.needs) for stage in plan.stages] == [(0, ()), (2, ()), (3, (0, 2))]
    assert [s.name for s in planned("FROM bb AS a\nFROM missing", target="A").stages] == ["a"]


def test_triggers_run_first_and_are_not_inherited():
    """A trigger of the base image can make another stage needed."""
    plan = planned("FROM bb AS tools\nFROM triggers\nONBUILD RUN <<E\nx\nE\nENV A=$SEEN")
    tools, stage = plan.stages
    assert tools.name == "tools"
    assert [step.text for step in stage.steps][:2] == [
        "ONBUILD COPY --from=tools /x /x",
        "ONBUILD ENV SEEN=1",
    ]
    assert stage.config["Env"][-1] == "A=1"
    assert stage.config["OnBuild"] == ["RUN <<E\nx\nE"]


def test_scopes_of_arguments():
    """A global argument must be declared again; a stage's arguments reach those based on it."""
    text = (
        "ARG IMAGE=bb\nARG G=global\nARG H=hidden\nFROM $IMAGE AS a\nARG G\nARG V=1 W=$V\nARG U\n"
        "FROM a\nARG TARGETARCH\nRUN true"
    )
    plan = planned(text, build_args={"V": "2", "UNUSED": "x", "https_proxy": "http://p"})
    step = plan.stages[-1].steps[-1]
    assert step.operation.env[2:] == ("G=global", "V=2", "W=2", "TARGETARCH=amd64")
    assert step.created_by == "RUN |1 TARGETARCH=amd64 /bin/sh -c true # buildkit"
    assert plan.stages[-1].config["Env"] == ["PATH=/bin", "HOME=/root"]
    assert plan.proxy_env == ("HTTPS_PROXY=http://p", "https_proxy=http://p")


def test_configuration_and_history():
    """The base's members are read in any case, as Docker does."""
    (stage,) = planned(
        'FROM odd\nENV A=1 B="$A x"\nENV C a  b\nEXPOSE 81-82 53/UDP\nVOLUME ["/d"]\nWORKDIR app\n'
        "HEALTHCHECK --interval=90s --retries=3 CMD true\nENTRYPOINT run\nLABEL a=b\n",
        labels={"a": "given"},
    ).stages
    assert [step.created_by for step in stage.steps] == [
        "ENV A=1 B= x",
        "ENV C=a  b",
        "EXPOSE map[53/udp:{} 81/tcp:{} 82/tcp:{}]",
        "VOLUME [/d]",
        "WORKDIR /app",
        r"""HEALTHCHECK &{["CMD-SHELL" "true"] "1m30s" "0s" "0s" "0s" '\x03'}""",
        'ENTRYPOINT ["/bin/bash" "-ec" "run"]',
        "LABEL a=b",
    ]
    assert stage.steps[4].operation == p.MakeDirectory(path="/app", user="nobody")
    assert stage.config["Labels"] == {"a": "given"}
    assert "Cmd" not in stage.config


def test_heredocs():
    """A script, a script with an interpreter, a redirection, and files."""
    assert last("RUN <<-EOF\n\ta\n\tb\n\tEOF").args[-1] == "a\nb\n"
    script = last("RUN <<S\n#!/bin/awk -f\nS")
    assert script.args[-1] == "/dev/pipes/S"
    assert script.mounts[0].source.mode == 0o755
    assert last("RUN cat <<A >a && cat << 'B'\n1\nA\n2\nB").args[-1].endswith("'B'\n1\nA\n2\nB")
    assert last("RUN echo '<<A' $((1<<2))").args[-1] == "echo '<<A' $((1<<2))"
    files = last('COPY <<a <<"b" /d/\n"$HOME"\na\n# $HOME\nb').items
    assert [item.source.content for item in files] == ['"/root"\n', "# $HOME\n"]


def test_copy_and_add():
    """Destinations are absolute, and only local archives are unpacked by default."""
    assert last('WORKDIR /w\nCOPY --chown=$HOME --link ["a b", "."]') == p.Copy(
        items=(p.CopyItem(source=p.ContextSource(), path="a b"),),
        destination="/w/",
        chown="/root",
        link=True,
    )
    local, remote, git = last("ADD a.tgz https://h/x/b.tgz?v=1 git@h:r.git#v1:doc /d/").items
    assert (local.unpack, remote.unpack, remote.source.filename) == (True, False, "b.tgz")
    assert git.source == p.GitSource(remote="git@h:r.git", ref="v1", subdirectory="doc")
    assert git_source("https://h/r.git?tag=v1&commit=abc").ref == "refs/tags/v1"


def test_credentials_of_urls_are_not_shown():
    """Neither in the history nor in the progress."""
    step = planned("FROM bb\nADD https://me:hunter2@h/f /f").stages[0].steps[0]
    assert "hunter2" not in step.text + step.created_by
    assert (
        without_credentials("https://token@h/r ssh://git@h/r") == "https://xxxxx@h/r ssh://git@h/r"
    )


def test_mounts():
    """With their defaults."""
    assert last(
        "WORKDIR /w\nRUN --mount=target=src,rw --mount=type=cache,dst=$HOME/.c,uid=5,sharing=locked"
        " --mount=type=secret,id=a --mount=type=secret,id=b,env=B,required --mount=type=ssh "
        "--mount=type=tmpfs,target=/t,size=1m true"
    ).mounts == (
        p.BindMount(target="/w/src", source=p.ContextSource(), read_only=False),
        p.CacheMount(target="/root/.c", id="/root/.c", uid=5, sharing="locked"),
        p.SecretMount(id="a", target="/run/secrets/a"),
        p.SecretMount(id="b", env="B", required=True),
        p.SshMount(id="default", target="/run/buildkit/ssh_agent.0"),
        p.TmpfsMount(target="/t", size_bytes=1 << 20),
    )


def test_named_contexts_replace_images_and_stages():
    """An image's context is found by its short name."""
    contexts = {"alpine": "docker-image://bb", "deps": "local"}
    deps, stage = planned(
        "FROM missing AS deps\nRUN x\nFROM docker.io/library/alpine:latest\nCOPY --from=deps . .",
        contexts=contexts,
    ).stages
    assert (deps.base, deps.steps) == (p.ContextSource(name="deps"), ())
    assert stage.base.reference == "bb"


CLEAN = "# syntax=docker/dockerfile:1\nFROM bb\nRUN a \\\n# note\n  b\nCOPY <<E /é\nline\nE\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_files_as_editors_save_them(encoding, newline):
    """They give the plan of the clean file."""
    assert planned(CLEAN.replace("\n", newline).encode(encoding)) == planned(CLEAN)
    assert planned(CLEAN).stages[0].steps[0].operation.args[-1] == "a   b"


def test_escape_directive_and_latin_1_comments():
    """A backslash is then an ordinary character."""
    (stage,) = planned(b"# escape=`\n# caf\xe9\nFROM bb\nENV A=c:\\ `\n B=`$x").stages
    assert stage.config["Env"][-2:] == ["A=c:\\", "B=$x"]


@pytest.mark.parametrize(
    ("text", "line", "reason"),
    [
        ("# syntax=example/other\nFROM bb", 1, "frontend .* is not supported"),
        ("RUN x", 1, "begin with FROM"),
        ("FROM bb\n\nCOPPY a b", 3, "unknown instruction: COPPY; did you mean COPY"),
        ("FROM bb\nCOPY --chwon=a a b\nFROM bb", 2, "unknown flag: --chwon; did you mean chown"),
        ("FROM bb\nCOPY a", 2, "at least two arguments"),
        ("FROM bb\nRUN <<EOF\nx", 2, "unterminated heredoc"),
        ("FROM bb\nRUN <<EOF\nx\nEOF ", 2, "remove the blanks"),
        ("FROM\xa0bb", 1, "no-break space"),
        ("FROM bb\nENV A=1 B", 2, "can't find ="),
        ("FROM bb\nENV A='1", 2, "matching single-quote"),
        ("FROM bb\nUSER ${U:?name a user}", 2, "U: name a user"),
        ("FROM bb\nCMD [1]", 2, "strings only"),
        ("FROM bb\nEXPOSE 70000", 2, "invalid containerPort"),
        ("FROM bb\nSTOPSIGNAL NOPE", 2, "invalid signal"),
        ("FROM bb\nCOPY --chmod=99 a b", 2, "invalid chmod"),
        ("FROM bb\nCOPY http://h/a b", 2, "use ADD"),
        ("FROM bb\nRUN --mount=type=cache x", 2, "has no target"),
        ("FROM bb\nRUN --mount=target=/a/.. x", 2, "invalid mount target"),
        ("FROM bb\nRUN --security=insecure x", 2, "no privileges"),
        ("FROM bb AS a\nCOPY --from=a x y", 2, "defined before"),
        ("FROM bb\nCOPY --from=$S x y", 2, "expansion is not supported"),
        ("FROM $NONE", 1, "should not be blank"),
        ("FROM Upper", 1, "must be lowercase"),
        ("FROM bb\nONBUILD FROM bb", 2, "isn't allowed"),
        ("FROM bb\nENV A=" + "${A:-" * 100, 2, "nested"),
        ("FROM bb\nENV A=12345678\n" + "ENV A=$A$A\n" * 40, 23, "expands to more than"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_errors_name_their_line(text, line, reason):
    """Syntax errors count in unused stages too."""
    with pytest.raises(DockerfileError, match=f"^Dockerfile:{line}: .*{reason}"):
        planned(text)


def test_errors_of_the_whole_file():
    """They have no line."""
    with pytest.raises(InvalidError, match="cannot be empty"):
        planned("# only a comment\n")
    with pytest.raises(InvalidError, match="larger than"):
        planned(b"#" * (DOCKERFILE_BYTES_MAX + 1))
    with pytest.raises(InvalidError, match="could not be found; did you mean build"):
        planned("FROM bb AS build", target="biuld")


PIECES = (
    *("RUN ", "COPY ", "ADD ", "ENV ", "ARG ", "EXPOSE ", "ONBUILD ", "HEALTHCHECK ", "CMD "),
    *("WORKDIR ", "--mount=", "--from=", "--exclude=", "type=secret", "target=", "http://", "<<"),
    *"\n\n\n  \\\"'${}[]:=,/#%*?-aA1\r",
)


@given(st.lists(st.sampled_from(PIECES), max_size=25))
def test_any_text_gives_a_plan_or_a_clear_error(pieces):
    """No other exception is raised."""
    try:
        plan = planned("FROM bb\n" + "".join(pieces))
    except InvalidError as error:
        message = error.message
    else:
        message = "Dockerfile: " + plan.stages[-1].text
    assert message.startswith("Dockerfile:")
