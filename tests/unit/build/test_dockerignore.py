"""The patterns of `.dockerignore`."""

import pytest

from proto.deployments.dockerignore import DockerIgnore, Patterns
from proto.errors import InvalidError


@pytest.mark.parametrize(
    ("patterns", "excluded", "kept"),
    [
        (["build"], ["build", "build/a/b"], ["builder", "src/build"]),
        (["/a/../b/"], ["b", "b/c"], ["a"]),
        (["*.md", "!README.md"], ["a.md", "a.md/b"], ["README.md", "docs/a.md"]),
        (["!a", "*"], ["a"], []),
        (["**/*.pyc"], ["a.pyc", "x/y/a.pyc", "new\nline/a.pyc"], ["a.pyc2"]),
        (["a/**"], ["a/b", "a/b/c"], ["a", "ab"]),
        (["a/**/z"], ["a/z", "a/b/c/z"], ["a/bz"]),
        (["**.log"], ["x.log", "a/x.log"], ["x.logs"]),
        (["t?[a-c][^0-9]", r"\*"], ["txbx", "*"], ["txb1", "t/bx", "x"]),
        (["*a*a*a*a*a*a*a*a*b"], ["a" * 8 + "b/c"], ["a" * 200, "\udcff"]),
        (["a+(b).c"], ["a+(b).c"], ["aab.c"]),
    ],
)
def test_the_last_matching_pattern_decides(patterns, excluded, kept):
    """A pattern that matches a directory also matches its content."""
    rules = Patterns(patterns)
    assert [path for path in excluded + kept if rules.excludes(path)] == excluded


def test_directories_are_entered_only_for_exceptions():
    """`node_modules` need not be walked for an exception elsewhere."""
    rules = Patterns(["*", "!src/keep", "!*.md", "!lib*/a"])
    assert [
        name for name in ("src", "src/x", "node_modules", "lib64") if rules.may_include_below(name)
    ] == ["src", "lib64"]
    assert Patterns(["*", "!**/keep"]).may_include_below("a/b")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_files_as_editors_save_them(encoding):
    """With comments, blanks and CRLF."""
    data = ".env\r\n# comment\r\n\r\n  tmp/ \r\n! tmp/é\r\n".encode(encoding)
    assert DockerIgnore.parse(data).patterns == [".env", "tmp", "!tmp/é"]


@pytest.mark.parametrize("pattern", ["a[", "a[]", "[z-a]", "a\\", "!"])
def test_malformed_patterns_are_errors(pattern):
    """Ignoring them would send files that were meant to stay."""
    with pytest.raises(InvalidError, match=r"^\.dockerignore: "):
        DockerIgnore.parse(pattern.encode())


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_utf_16_is_rejected_instead_of_excluding_nothing(encoding):
    """Other bytes that are not UTF-8 pass, since they may be those of a file's name."""
    with pytest.raises(InvalidError, match=r"\.dockerignore: .* save the file as UTF-8"):
        DockerIgnore.parse(".env\n".encode(encoding))
    assert DockerIgnore.parse(b"caf\xe9\n").patterns == ["caf\udce9"]


def test_long_path_gets_the_same_verdict_in_linear_time():
    """With Python's matcher, these patterns would stop all builds of the node for minutes."""
    ignore = DockerIgnore([f"*a*b{i}" for i in range(1000)])
    for length in (10, 4000):
        assert not ignore.excludes("a" * length)
        assert ignore.excludes("a" * length + "b7/file")
