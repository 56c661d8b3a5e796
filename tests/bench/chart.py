"""Draws ratios as a bar chart in SVG."""

LEFT, BARS, ROW = 150, 440, 18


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
