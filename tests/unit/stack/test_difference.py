"""What `stack deploy --dry-run` says."""

from __future__ import annotations

from stack.plan.changes import changes_of, lines_of

SPEC = {
    "Name": "web",
    "Labels": {"a": "1"},
    "TaskTemplate": {
        "ContainerSpec": {"Image": "web:1", "Env": ["A=1", "B=2"]},
        "Placement": {"Constraints": ["node.role==worker"]},
        "ForceUpdate": 3,
        "Runtime": "container",
    },
    "Mode": {"Replicated": {"Replicas": 2}},
}


def test_what_says_the_same_is_no_change() -> None:
    """What the managers add, what is empty, and what is false."""
    task = SPEC["TaskTemplate"]
    assert isinstance(task, dict)
    wanted = {**SPEC, "TaskTemplate": {**task, "Networks": [], "ForceUpdate": 0, "Runtime": ""}}
    assert changes_of(SPEC, wanted) == {}


def test_each_field_has_its_line() -> None:
    """Items of a list are named by what they are for; contents are not shown."""
    wanted = {
        **SPEC,
        "Data": "secret",
        "TaskTemplate": {"ContainerSpec": {"Image": "web:2", "Env": ["C=0", "A=1", "B=3"]}},
    }
    changes = changes_of(SPEC, wanted)
    assert list(lines_of(changes)) == [
        "Data: content changed",
        'TaskTemplate.ContainerSpec.Env.B: "B=2" becomes "B=3"',
        'TaskTemplate.ContainerSpec.Env.C: "C=0" is added',
        'TaskTemplate.ContainerSpec.Image: "web:1" becomes "web:2"',
        'TaskTemplate.Placement.Constraints.node.role: "node.role==worker" is removed',
    ]


def test_values_that_look_like_credentials_are_hidden():
    """Other settings are shown."""

    def spec(word):
        env = [f"DB_PASS={word}", f"URL=postgres://me:{word}@db/x", f"COLOR={word}"]
        return {"Env": env, "Options": {"o": f"username=me,password={word}"}}

    assert list(lines_of(changes_of(spec("old"), spec("new")))) == [
        'Env.COLOR: "COLOR=old" becomes "COLOR=new"',
        "Env.DB_PASS: changed",
        "Env.URL: changed",
        "Options.o: changed",
    ]
