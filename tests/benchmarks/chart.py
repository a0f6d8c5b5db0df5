"""Draws the ratios to Pulsar as an SVG bar chart."""

from html import escape
from statistics import median

from .catalog import Stage
from .figures import Figure, number
from .interval import median_interval

WIDTH, LEFT, PLOT_WIDTH, TOP, ROW = 900, 440, 340, 62, 26
BLUE, ORANGE, GREY, BLACK = "#6ba3d6", "#f0a24f", "#888", "#222"
LEGEND = "Bars are medians, lines their intervals, and triangles mark the targets."


def text(x: float, y: float, content: str, anchor: str = "start", weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" font-weight="{weight}">{escape(content)}</text>'


def bar(figure: Figure, y: int, scale: float) -> list[str]:
    label = f"{figure.title}: {figure.metric.label.removesuffix(', ms')}"
    ratio = median(figure.ratios)
    low, high = (LEFT + scale * end for end in median_interval(figure.ratios))
    shapes = [
        text(LEFT - 10, y + 4, label + (" (3 bookies)" if figure.stage is Stage.CLUSTER else ""), "end"),
        f'<rect x="{LEFT}" y="{y - 7}" width="{scale * ratio:.1f}" height="14" fill="{ORANGE if figure.missed else BLUE}"/>',
        f'<path d="M{low:.1f} {y}H{high:.1f}" stroke="{BLACK}"/>',
        text(LEFT + PLOT_WIDTH + 14, y + 4, f"{number(ratio)}×" + (" missed" if figure.missed else "")),
    ]
    if figure.target is not None:
        shapes.append(f'<path d="M{LEFT + scale * figure.target:.1f} {y - 4}l-4 -7h8z"/>')
    return shapes


def draw(title: str, figures: list[Figure]) -> str:
    scale = PLOT_WIDTH / max(max(1, figure.target or 0, *median_interval(figure.ratios)) for figure in figures)
    bottom = TOP + ROW * len(figures)
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 30}" viewBox="0 0 {WIDTH} {bottom + 30}"',
        f' font-family="sans-serif" font-size="13" fill="{BLACK}" role="img"><title>{escape(title)}</title>',
        '<rect width="100%" height="100%" fill="#fff"/>',
        text(16, 24, title, weight="bold"),
        text(16, 44, LEGEND),
        *(shape for row, figure in enumerate(figures) for shape in bar(figure, TOP + ROW * row + ROW // 2, scale)),
        f'<path d="M{LEFT + scale:.1f} {TOP}V{bottom}" stroke="{GREY}" stroke-dasharray="4 3"/>',
        text(LEFT + scale, bottom + 16, "Pulsar = 1", "middle"),
        "</svg>\n",
    ]
    return "\n".join(shapes)
