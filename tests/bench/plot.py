# SPDX-License-Identifier: Apache-2.0
"""Draws the comparison of two systems as an SVG.

The colours suit a light and a dark page, so the picture has no background.
"""

from servers import number_text

COLOURS, TEXT_COLOUR = ("#2f81f7", "#9198a1"), "#737c88"
PANEL_WIDTH, BAR_WIDTH, BAR_HEIGHT, ROW_HEIGHT = 380, 280, 13, 56


def draw(names, rows, footer):
    """rows: (whether more is better, load, unit, the value of each system). Each row has its own scale, from zero."""
    shapes = []

    def text(x, y, words, attributes=""):
        shapes.append(f'<text x="{x:.0f}" y="{y}"{attributes}>{words}</text>')

    def bar(x, y, width, colour, words):
        shapes.append(f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}" rx="2" fill="{colour}"/>')
        text(x + width + 6, y + BAR_HEIGHT - 2, words)

    bottom = 0
    for x, more_is_better in ((0, True), (PANEL_WIDTH, False)):
        text(x, 16, f"{'More' if more_is_better else 'Less'} is better", ' font-size="15" font-weight="600"')
        y = 42
        for _, load, unit, *values in (row for row in rows if row[0] == more_is_better):
            text(x, y, f'<tspan font-weight="600">{load}</tspan> ({unit})')
            for number, value in enumerate(values):
                bar(
                    x,
                    y + 7 + number * (BAR_HEIGHT + 2),
                    max(BAR_WIDTH * value / max(values), 1),
                    COLOURS[number],
                    number_text(value),
                )
            y += ROW_HEIGHT
        bottom = max(bottom, y)
    for number, name in enumerate(names):
        bar(number * 100, bottom - 8, BAR_HEIGHT, COLOURS[number], name)
    text(0, bottom + 26, footer, ' font-size="12"')
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{2 * PANEL_WIDTH - 40}" '
        f'viewBox="0 0 {2 * PANEL_WIDTH - 40} {bottom + 32}" '
        f'font-family="system-ui, sans-serif" font-size="13" fill="{TEXT_COLOUR}">\n' + "\n".join(shapes) + "\n</svg>\n"
    )
