"""Draws rates over time as an SVG. Each line has a strip of its own, since equal rates would hide each other."""

from html import escape

WIDTH, LEFT, RIGHT, TOP, BOTTOM, STRIP, GAP = 640, 112, 36, 58, 12, 44, 20
# Middle tones, legible on light and dark backgrounds: an image cannot tell the theme of every page that shows it.
GRAY, COLORS = "#747c87", ("#2f7de1", "#1a9170", "#cf5f22")


def text(x, y, words, attributes=""):
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{escape(words)}</text>'


def svg(title, event, edges, lines, full_rate):
    """`lines` maps "name" or "name, note" to the rates between the `edges`, which are seconds since the event."""

    def x(seconds):
        return round(LEFT + (WIDTH - LEFT - RIGHT) * (seconds - edges[0]) / (edges[-1] - edges[0]))

    height = TOP + len(lines) * (STRIP + GAP) + BOTTOM
    axis = height - BOTTOM - GAP
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img"'
        f' font-family="system-ui, Helvetica, Arial, sans-serif" font-size="13" fill="{GRAY}">',
        f"<title>{escape(title)} when {escape(event)}</title>",
        text(2, 17, title, 'font-size="15" font-weight="600"'),
        text(x(0) + 7, TOP - 14, event),
        f'<path d="M{x(0)} {TOP - 27}V{axis + 5}" stroke="{GRAY}" stroke-dasharray="3 3"/>',
    ]
    for index, (label, rates) in enumerate(lines.items()):
        color, zero = COLORS[index], TOP + STRIP + index * (STRIP + GAP)
        name, _, note = label.partition(", ")
        levels = [round(zero - STRIP * rate / full_rate, 1) for rate in rates]
        path = f"M{LEFT} {levels[0]}" + "".join(f"V{y}H{x(end)}" for y, end in zip(levels, edges[1:], strict=True))
        parts += [
            f'<path d="{path}V{zero}H{LEFT}Z" fill="{color}" fill-opacity="0.18"/>',
            f'<path d="{path}" fill="none" stroke="{color}" stroke-width="2" stroke-linejoin="round"/>',
            text(2, zero - (25 if note else 17), name, f'font-size="15" font-weight="600" fill="{color}"'),
            *([text(2, zero - 8, note)] if note else []),
            text(WIDTH - RIGHT + 6, zero - STRIP + 5, str(full_rate), 'font-size="11"'),
            text(WIDTH - RIGHT + 6, zero + 2, "0", 'font-size="11"'),
        ]
    parts += [text(x(second), axis + 21, f"{second} s", 'text-anchor="middle"') for second in range(0, int(edges[-1]) + 1, 2)]
    return "\n".join([*parts, "</svg>\n"])
