"""Draws charts in SVG: ratios as bars, and rates by recall as curves."""

import math

LEFT, BARS, ROW = 150, 440, 18
COLOURS = ("#d6604d", "#2166ac", "#4d9221")


def ratio_chart(title: str, ratios: dict[str, float]) -> str:
    """Returns a chart with a bar for each ratio, and a line at 1."""
    unit, height = BARS / max(1, *ratios.values()), ROW * (len(ratios) + 3)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="640" height="{height}" style="font: 12px sans-serif">',
        f'<rect width="100%" height="100%" fill="white"/><text x="{LEFT}" y="{ROW}">{title}</text>',
    ]
    for row, (label, ratio) in enumerate(ratios.items(), 2):
        top, width, colour = ROW * row, round(unit * ratio), "#2166ac" if ratio >= 1 else "#d6604d"
        lines.append(
            f'<text x="{LEFT - 8}" y="{top + 11}" text-anchor="end">{label}</text>'
            f'<rect x="{LEFT}" y="{top}" width="{width}" height="14" fill="{colour}"/>'
            f'<text x="{LEFT + max(width, round(unit)) + 6}" y="{top + 11}">{ratio:.2f}</text>'
        )
    lines.append(f'<path d="M{LEFT + unit:.0f} {2 * ROW - 6}V{height - ROW}" stroke="black"/></svg>\n')
    return "\n".join(lines)


def curve_chart(title: str, curves: dict[str, list[tuple[float, float]]]) -> str:
    """Returns a chart with a curve through the recalls and rates of each name."""
    points = [point for curve in curves.values() for point in curve]
    least, top = math.floor(min(points)[0] * 20), math.ceil(max(rate for _, rate in points) / 5000) * 5000

    def x(recall: float) -> int:
        return round(60 + 540 * (recall * 20 - least) / max(1, 20 - least))

    def y(rate: float) -> int:
        return round(290 - 250 * rate / top)

    lines = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="640" height="320" style="font: 12px sans-serif">',
        f'<rect width="100%" height="100%" fill="white"/><text x="60" y="{ROW}">{title}</text>',
    ]
    for rate in range(0, top + 1, top // 5):
        lines.append(f'<path d="M60 {y(rate)}H600" stroke="#ddd"/><text x="52" y="{y(rate) + 4}" text-anchor="end">{rate:,}</text>')
    lines += (f'<text x="{x(step / 20)}" y="308" text-anchor="middle">{step / 20:.2f}</text>' for step in range(least, 21))
    for row, ((name, curve), colour) in enumerate(zip(curves.items(), COLOURS, strict=False), 3):
        path = " ".join(f"{x(recall)},{y(rate)}" for recall, rate in curve)
        lines.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>')
        lines.append(f'<text x="600" y="{ROW * row}" text-anchor="end" fill="{colour}">{name}</text>')
    return "\n".join([*lines, "</svg>\n"])
