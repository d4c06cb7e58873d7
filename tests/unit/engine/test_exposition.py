"""Prometheus's own parser reads what we write."""

from prometheus_client.parser import text_string_to_metric_families

from engine.http.monitoring.exposition import text_of
from proto.monitoring.metrics import SECONDS_BOUNDS, Family, Histogram, Sample, by_label, single


def read(*families):
    """Return the samples by name and labels, as the parser finds them."""
    text = text_of(families)
    return {
        (sample.name, tuple(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_names_cannot_forge_other_figures_or_move_a_cursor():
    """Quotes, line breaks and backslashes stay in their label; escape sequences are shown."""
    names = ('a"} 1\nforged 2', "back\\slash", "\x1b[2Jx", "ü", "", "\ud800")
    found = read(by_label("up", "gauge", "A\nB \\ C", "name", ((name, 1) for name in names)))
    values = [labels[0][1] for _, labels in found]
    assert values == ['a"} 1 forged 2', "back\\slash", "\\x1b[2Jx", "ü", "", "\\ud800"]


def test_a_long_name_is_cut():
    """An image's name may have thousands of characters, on each of many lines."""
    [(_, [(_, value)])] = read(by_label("up", "gauge", "", "image", [("x" * 5000, 1)]))
    assert len(value) == 200


def test_a_histogram_counts_each_duration_in_all_longer_ranges():
    """The last range has all, and durations below 0 of a clock that was set back count as 0."""
    histogram = Histogram()
    for seconds in (-3.0, 0.001, 0.002, 7.0, 100.0):
        histogram.observe(seconds)
    histogram.observe(0.5, count=3)
    found = read(single("x_seconds", "histogram", "", histogram))

    def upto(bound):
        return found["x_seconds_bucket", (("le", bound),)]

    assert [upto(b) for b in ("0.0005", "0.001", "0.0025", "0.5", "10", "60", "+Inf")] == [
        *(1, 2, 3),
        *(6, 7, 7, 8),
    ]
    assert found["x_seconds_count", ()] == 8
    assert found["x_seconds_sum", ()] == 0.001 + 0.002 + 7.0 + 100.0 + 1.5
    assert len(found) == len(SECONDS_BOUNDS) + 3


def test_numbers_keep_their_value():
    """Large counters are not rounded, and families without figures are left out."""
    samples = [Sample(value, {"n": str(value)}) for value in (2**53, 0.1, 1.0, -3)]
    found = read(Family("x", "gauge", "", samples), Family("y", "gauge", "", []))
    assert [float(labels[0][1]) for _, labels in found] == list(found.values())
