"""Draws latency by rate as SVG. The colours work on a light and on a dark page."""

import math
from collections.abc import Iterator

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 720, 340, 60, 590, 20, 290
GREY = "#808080"
COLOURS = ["#2f81f7", "#d9730d", "#2da44e"]
# For each name: the rates, each with its p50 and p99 in ms.
Lines = dict[str, list[tuple[int, float, float]]]


def place(value: float, values: tuple[float, float], pixels: tuple[int, int]) -> float:
    """The pixel of a value on a logarithmic axis."""
    part = math.log(value / values[0]) / math.log(values[1] / values[0])
    return round(pixels[0] + part * (pixels[1] - pixels[0]), 1)


def text(x: float, y: float, words: str, anchor: str = "middle", colour: str = GREY) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def draw_parts(lines: Lines) -> Iterator[str]:
    points = [point for line in lines.values() for point in line]
    rates = sorted({rate for rate, _, _ in points})
    low = math.floor(math.log10(min(p50 for _, p50, _ in points)))
    high = max(low + 1, math.ceil(math.log10(max(p99 for _, _, p99 in points))))

    def x(rate: int) -> float:
        return place(rate, (rates[0], rates[-1]), (LEFT, RIGHT))

    def y(ms: float) -> float:
        return place(ms, (10.0**low, 10.0**high), (BOTTOM, TOP))

    for ms in [factor * 10.0**power for power in range(low, high) for factor in (1, 2, 5)] + [10.0**high]:
        yield f'<path d="M{LEFT} {y(ms)}H{RIGHT}" stroke="{GREY}" stroke-opacity="0.3"/>'
        yield text(LEFT - 8, y(ms) + 4, f"{ms:g} ms", "end")
    yield from (text(x(rate), BOTTOM + 20, f"{rate:,}") for rate in rates)
    yield text((LEFT + RIGHT) / 2, HEIGHT - 8, "events per second")
    for number, (colour, (name, line)) in enumerate(zip(COLOURS, lines.items(), strict=True)):
        for column, (title, dashes) in enumerate([("p50", "none"), ("p99", "6 4")]):
            style = f'stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}" fill="none"'
            path = " ".join(f"{x(rate)},{y(latencies[column])}" for rate, *latencies in line)
            legend = TOP + 10 + 20 * (number + len(lines) * (1 - column))
            yield f'<polyline points="{path}" {style}/><path d="M{RIGHT + 15} {legend - 4}h24" {style}/>'
            yield text(RIGHT + 45, legend, f"{name}, {title}", "start", colour)


def draw(lines: Lines) -> str:
    head = f'viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" font-family="sans-serif" font-size="13"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {head}>', *draw_parts(lines), "</svg>\n"])
