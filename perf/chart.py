"""Draws the p50 and p99 of some cases as SVG. The colours work on a light and on a dark page."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

WIDTH = 860
LEFT = 390
RIGHT = 790
TOP = 34
ROW_HEIGHT = 50
AXIS_HEIGHT = 50
GREY = "#808080"
P50_COLOUR = "#2f81f7"
P99_COLOUR = "#d9730d"
US_PER_UNIT = {"µs": 1, "ms": 1000}


@dataclass(frozen=True)
class Latency:
    title: str
    subtitle: str
    p50: float
    p99: float
    unit: str


def text(x: float, y: float, words: str, anchor: str = "middle", colour: str = GREY) -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}" fill="{colour}">{words}</text>'


def dot(x: float, y: float, colour: str) -> str:
    return f'<circle cx="{x:g}" cy="{y:g}" r="5" fill="{colour}"/>'


def draw_parts(cases: Sequence[Latency]) -> Iterator[str]:
    # The axis goes from 10**low to 10**high µs. Halving the least value leaves space for its label.
    low = math.floor(math.log10(min(case.p50 * US_PER_UNIT[case.unit] for case in cases) / 2))
    high = math.ceil(math.log10(max(case.p99 * US_PER_UNIT[case.unit] for case in cases)))
    bottom = TOP + ROW_HEIGHT * len(cases)

    def place(us: float) -> int:
        return round(LEFT + (math.log10(us) - low) / (high - low) * (RIGHT - LEFT))

    for x, words, colour in (
        (LEFT, "p50: half are faster", P50_COLOUR),
        (LEFT + 200, "p99: 99 % are faster", P99_COLOUR),
    ):
        yield dot(x, 14, colour) + text(x + 10, 18, words, "start", colour)
    for us in (10.0**power for power in range(low, high + 1)):
        yield f'<path d="M{place(us)} {TOP}V{bottom}" stroke="{GREY}" stroke-opacity="0.2"/>'
        yield text(place(us), bottom + 18, f"{us:g} µs" if us < 1000 else f"{us / 1000:g} ms")
    yield text((LEFT + RIGHT) / 2, bottom + 42, "time until Tercet acknowledges an event (logarithmic)")
    for number, case in enumerate(cases):
        y = TOP + ROW_HEIGHT * (number + 0.5)
        p50_x = place(case.p50 * US_PER_UNIT[case.unit])
        p99_x = place(case.p99 * US_PER_UNIT[case.unit])
        yield f'<g font-weight="bold">{text(4, y - 4, case.title, "start")}</g>'
        yield text(4, y + 13, case.subtitle, "start")
        yield f'<path d="M{p50_x} {y:g}H{p99_x}" stroke="{GREY}" stroke-width="2"/>'
        yield dot(p50_x, y, P50_COLOUR) + text(p50_x - 9, y + 4, f"{case.p50:,g} {case.unit}", "end", P50_COLOUR)
        yield dot(p99_x, y, P99_COLOUR) + text(p99_x + 9, y + 4, f"{case.p99:,g} {case.unit}", "start", P99_COLOUR)


def draw(cases: Sequence[Latency]) -> str:
    height = TOP + ROW_HEIGHT * len(cases) + AXIS_HEIGHT
    head = f'viewBox="0 0 {WIDTH} {height}" width="{WIDTH}" font-family="sans-serif" font-size="13"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {head}>', *draw_parts(cases), "</svg>\n"])
