"""Which images a deployment builds, from what, and under which names."""

import pytest

from proto.errors import InvalidError
from stack.builds import plan_builds
from stack.conversion.warnings import warnings_of
from stack.loading.manifest import LoadSettings, load
from stack.variables.interpolation import Variables

FILES = {"/s/db/db.yml": "services: {db: {build: {additional_contexts: [x=../x]}}}"}


def read_file(path):
    """Fail as a disk does."""
    if path not in FILES:
        raise FileNotFoundError(path)
    return FILES[path]


def planned(*texts, stack="shop", builds_all=False, warn=print):
    """Plan the builds of files that lie in /s."""
    settings = LoadSettings(
        directory="/s",
        home="/h",
        variables=Variables({"TOKEN": "t0k", "SET": "1"}),
        read=read_file,
        has_dotenv=False,
        builds_all=builds_all,
        warn=warn,
    )
    manifest = load([(f"{i}.yml", text) for i, text in enumerate(texts)], settings)
    return plan_builds(stack, manifest, settings)


SERVICES = """
services:
  plain: {build: .}
  named: {build: ., image: "shop:1"}
  policy: {build: ., image: "shop:2", pull_policy: build}
  hosted: {build: ., image: "registry.example/shop:1"}
  other: {image: redis}
"""


def test_services_with_an_image_are_built_only_on_request():
    """The others keep their warning."""
    builds, manifest = planned(SERVICES)
    assert {name: build.tags for name, build in builds.items()} == {
        "plain": ("shop_plain",),
        "policy": ("shop:2",),
    }
    assert manifest["services"]["policy"] == {"image": "shop:2"}
    assert "service named: it has an image" in "".join(warnings_of(manifest))

    builds, manifest = planned(SERVICES, builds_all=True)
    assert builds["hosted"].tags == ("shop_hosted", "registry.example/shop:1")
    assert manifest["services"]["hosted"]["image"] == "shop_hosted"
    assert list(warnings_of(manifest)) == []


def test_names_that_no_image_may_have_stay_distinct():
    """Stacks may differ by case alone."""
    names = {planned("services: {a_: {build: .}}", stack=stack)[0]["a_"].image for stack in "Ss"}
    assert len(names) == 2
    assert all(name.startswith("s-a-") for name in names)


def test_files_are_merged_and_paths_belong_to_their_file():
    """Arguments without a value come from the variables, or are left out."""
    builds, _ = planned(
        "include: [db/db.yml]\nservices: {web: {build: {context: web, args: [A=1, SET, UNSET]}}}",
        "services: {web: {build: {target: dev, args: {B: 2}}}}",
    )
    web, db = builds["web"].settings, builds["db"].settings
    assert (web["context"], web["target"]) == ("/s/web", "dev")
    assert web["args"] == {"A": "1", "SET": "1", "B": "2"}
    assert (db["context"], db["additional_contexts"]) == ("/s/db", {"x": "/s/x"})


def test_image_must_run_wherever_one_of_its_services_may():
    """Only the constraints that they share count, and `platform` overrides `platforms`."""
    builds, _ = planned("""
services:
  a: {build: ., deploy: {placement: {constraints: [node.role==worker, node.id==1]}}}
  b: {image: "shop_a:latest", deploy: {placement: {constraints: [node.role==worker]}}}
  c: {build: {platforms: [linux/amd64, linux/arm64]}}
  d: {build: {platforms: [linux/amd64, linux/arm64]}, platform: linux/arm64}
""")
    assert {name: (build.platforms, build.constraints) for name, build in builds.items()} == {
        "a": ((), ("node.role==worker",)),
        "c": (("linux/amd64", "linux/arm64"), ()),
        "d": (("linux/arm64",), ()),
    }


def test_secrets_of_builds_alone_are_not_deployed():
    """One that a service mounts as well is."""
    builds, manifest = planned(
        "services: {a: {build: {secrets: [npm, {source: key, target: id}]}, secrets: [key]}}\n"
        "secrets: {npm: {environment: TOKEN}, key: {file: key}}"
    )
    assert builds["a"].settings["secrets"] == {"npm": {"value": "t0k"}, "id": {"file": "/s/key"}}
    assert list(manifest["secrets"]) == ["key"]


def test_a_build_waits_for_the_images_that_it_may_use():
    """By a context or by `depends_on`; without an `image`, `FROM` cannot mean the other service."""
    builds, _ = planned(
        """services:
          app: {build: {additional_contexts: {base: "service:base"}}, depends_on: [tool, db]}
          base: {build: base}
          tool: {build: tool, image: tool}
          db: {build: db}""",
        builds_all=True,
    )
    assert list(builds)[-1] == "app"
    assert set(builds["app"].after) == {"base", "tool"}
    assert builds["app"].settings["additional_contexts"] == {"base": "docker-image://shop_base"}


@pytest.mark.parametrize(
    ("services", "reason"),
    [
        ("a: {build: {contxt: .}}", r"0.yml:1:\d+: services.a.build.contxt .*did you mean context"),
        ("a: {build: [x]}", "must be a mapping"),
        ("a: {build: {dockerfile: a, dockerfile_inline: b}}", "mutually exclusive"),
        ("a: {build: {secrets: [x]}}", "service a: undefined secret 'x'"),
        ("a: {build: {additional_contexts: [x=service:b]}}", "unknown service b"),
        ("a: {build: {additional_contexts: [x=service:a]}}", "need one another: a"),
        ("a: {build: a, image: i}, b: {build: b, image: 'i:latest'}", "different builds"),
        ("a: {build: a, image: Upper}", "service a: .*must be lowercase"),
    ],
)
def test_errors(services, reason):
    """They come before anything is built."""
    with pytest.raises(InvalidError, match=reason):
        planned(f"services: {{{services}}}", builds_all=True)


def test_an_unused_build_is_not_checked():
    """Such files were always deployed."""
    said = []
    builds, _ = planned("services: {a: {image: i, build: {x: [1], args: 5}}}", warn=said.append)
    assert (builds, said) == ({}, [])
