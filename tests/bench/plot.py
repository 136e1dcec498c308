# SPDX-License-Identifier: Apache-2.0
"""Draws results as SVG: a comparison of systems, or a figure over time.

The colours suit a light and a dark page, so the picture has no background.
"""

import itertools
import math

from servers import number_text

COLOURS, TEXT_COLOUR = ("#2f81f7", "#9198a1"), "#737c88"
LINE_COLOURS = (COLOURS[0], "#1b9e77", "#a371f7", "#d29922", "#db61a2", "#39a9b8", COLOURS[1])
SYSTEM_COLOURS = {"lockstep": COLOURS[0], "PostgreSQL": "#d29922", "etcd": COLOURS[1]}
PANEL_WIDTH, BAR_WIDTH, BAR_HEIGHT, ROW_HEIGHT = 380, 280, 13, 56


def draw(rows, footer):
    """rows: (whether more is better, load, unit, the values of two systems by name). A name may end with a version.
    Each row has its own scale, from zero."""
    shapes = []

    def text(x, y, words, attributes=""):
        shapes.append(f'<text x="{x:.0f}" y="{y}"{attributes}>{words}</text>')

    def bar(x, y, width, system, words):
        colour = SYSTEM_COLOURS[system.split()[0]]
        shapes.append(f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}" rx="2" fill="{colour}"/>')
        text(x + width + 6, y + BAR_HEIGHT - 2, words)

    bottom = 0
    for x, more_is_better in ((0, True), (PANEL_WIDTH, False)):
        text(x, 16, f"{'More' if more_is_better else 'Less'} is better", ' font-size="15" font-weight="600"')
        y = 42
        for _, load, unit, values in (row for row in rows if row[0] == more_is_better):
            text(x, y, f'<tspan font-weight="600">{load}</tspan> ({unit})')
            for number, (system, value) in enumerate(values.items()):
                bar(
                    x,
                    y + 7 + number * (BAR_HEIGHT + 2),
                    max(BAR_WIDTH * value / max(values.values()), 1),
                    system,
                    number_text(value),
                )
            y += ROW_HEIGHT
        bottom = max(bottom, y)
    for number, system in enumerate(dict.fromkeys(system for *_, values in rows for system in values)):
        bar(number * 150, bottom - 8, BAR_HEIGHT, system, system)
    text(0, bottom + 26, footer, ' font-size="12"')
    return document(2 * PANEL_WIDTH - 40, bottom + 32, shapes)


def axis_ticks(highest):
    """Round numbers from zero to at least this value."""
    power = 10 ** math.floor(math.log10(highest / 8))
    step = next(factor * power for factor in (1, 2, 5, 10) if 8 * factor * power >= highest)
    return [number * step for number in range(math.ceil(highest / step) + 1)]


def draw_lines(title, x_unit, lines):
    """lines: the points (x, y) of each line, by its name. Several lines get a legend. Both axes begin at zero."""
    left, right, top, bottom = 32, 2 * PANEL_WIDTH - (70 if len(lines) == 1 else 270), 34, 214
    points = [point for line in lines.values() for point in line]
    x_ticks = axis_ticks(max(x for x, _ in points))
    y_ticks = axis_ticks(max(y for _, y in points))

    def place(x, y):
        return round(left + (right - left) * x / x_ticks[-1]), round(bottom - (bottom - top) * y / y_ticks[-1])

    shapes = [f'<text x="0" y="16" font-size="15" font-weight="600">{title}</text>']
    for tick in y_ticks:
        _, y = place(0, tick)
        shapes.append(f'<line x1="{left}" y1="{y}" x2="{right}" y2="{y}" stroke="{TEXT_COLOUR}" opacity="0.3"/>')
        shapes.append(f'<text x="{left - 6}" y="{y + 4}" text-anchor="end">{tick:g}</text>')
    for tick in x_ticks:
        x, _ = place(tick, 0)
        shapes.append(f'<text x="{x}" y="{bottom + 18}" text-anchor="middle">{tick:g} {x_unit}</text>')

    for number, (name, line) in enumerate(lines.items()):
        corners = " ".join(f"{x},{y}" for x, y in itertools.starmap(place, line))
        shapes.append(f'<polyline points="{corners}" fill="none" stroke="{LINE_COLOURS[number]}" stroke-width="2"/>')
        if len(lines) > 1:
            y = top + 12 + 22 * number
            shapes.append(f'<rect x="{right + 16}" y="{y - 6}" width="14" height="3" fill="{LINE_COLOURS[number]}"/>')
            shapes.append(f'<text x="{right + 36}" y="{y}">{name}</text>')
    return document(2 * PANEL_WIDTH - 40, bottom + 24, shapes)


def document(width, height, shapes):
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}" '
        f'font-family="system-ui, sans-serif" font-size="13" fill="{TEXT_COLOUR}">\n' + "\n".join(shapes) + "\n</svg>\n"
    )
