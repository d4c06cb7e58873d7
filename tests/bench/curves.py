"""Draws curves as SVG. Both axes are logarithmic, and a dashed line shows linear growth."""

import math
from html import escape
from typing import NamedTuple

WIDTH, HEIGHT, COLUMNS = 420, 300, 2
LEFT, RIGHT, TOP, BOTTOM = 55, 390, 55, 255
COLOURS = ("#0b62a4", "#c2500a", "#2b7d2b")


class Curve(NamedTuple):
    """Pairs of a size and a value."""

    name: str
    points: list


class Panel(NamedTuple):
    """Curves with the same unit."""

    title: str
    curves: list


def _text(x, y, text, anchor="middle", colour="#222"):
    place = f'x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}"'
    return f'<text {place} fill="{colour}">{escape(text)}</text>'


def _line(points, colour, more=""):
    listed = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
    return f'<polyline points="{listed}" fill="none" stroke="{colour}" {more}/>'


def _panel(panel, axis):
    sizes = sorted({size for curve in panel.curves for size, _ in curve.points})
    first = panel.curves[0].points[0]
    linear = [first, (sizes[-1], first[1] * sizes[-1] / first[0])]
    values = [value for curve in panel.curves for _, value in (*curve.points, *linear)]
    low, high = math.floor(math.log10(min(values))), math.ceil(math.log10(max(values)))

    def at(size, value):
        across = math.log(size / sizes[0], sizes[-1] / sizes[0])
        up = (math.log10(value) - low) / (high - low)
        return LEFT + across * (RIGHT - LEFT), BOTTOM - up * (BOTTOM - TOP)

    yield f'<g font-weight="bold">{_text(LEFT, 22, panel.title, "start")}</g>'
    for value in (10**power for power in range(low, high + 1)):
        y = at(sizes[0], value)[1]
        yield _line([(LEFT, y), (RIGHT, y)], "#ddd") + _text(LEFT - 8, y + 4, f"{value:,}", "end")
    yield from (_text(at(size, 1)[0], BOTTOM + 18, f"{size:,}") for size in sizes)
    yield _text((LEFT + RIGHT) / 2, BOTTOM + 36, axis)
    yield _line([at(*point) for point in linear], "#999", 'stroke-dasharray="4"')
    for number, curve in enumerate(panel.curves):
        colour, points = COLOURS[number], [at(*point) for point in curve.points]
        yield _text(LEFT + 110 * number, 42, curve.name, "start", colour)
        yield _line(points, colour, 'stroke-width="2"')
        yield from (f'<circle cx="{x:.0f}" cy="{y:.0f}" r="3" fill="{colour}"/>' for x, y in points)


def picture(panels, axis):
    """Return the panels side by side; `axis` says what grows from left to right."""
    box = f"0 0 {WIDTH * COLUMNS} {HEIGHT * math.ceil(len(panels) / COLUMNS)}"
    font = 'font-family="sans-serif" font-size="12"'
    lines = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="{box}" {font}>']
    lines.append('<rect width="100%" height="100%" fill="white"/>')
    for number, panel in enumerate(panels):
        row, column = divmod(number, COLUMNS)
        lines.append(f'<g transform="translate({column * WIDTH} {row * HEIGHT})">')
        lines += (*_panel(panel, axis), "</g>")
    return "\n".join((*lines, "</svg>\n"))
