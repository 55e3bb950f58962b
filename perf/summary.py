"""Copies the medians of MEASUREMENTS.md to PERFORMANCE_RESULTS.md, its chart and the README.

Each case comes from exactly one series, so the pages can't disagree. `python3 perf/summary.py` writes the pages without
measuring.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from chart import Latency, draw
from pages import CHART, MEASUREMENTS, MISSED, README, RESULTS_PAGE, Series, head, row, write_section

# The end of the title of a row in which Tercet waits for the reply of a service.
REPLY = ", to the reply"

QUOTED_SERIES = ["requirements", "all-features", "features", "aeron-one-node", "aeron-three-nodes", "peers"]
README_CASES = [
    "65,000 events/s, with a flush",
    "maximum rate of a new log, with a flush",
    "one event in flight, no flush",
]


@dataclass(frozen=True)
class Headline:
    """A row of the first table. `own` is Tercet's figure, and `others` has the figures of other systems."""

    case: str
    cores: str
    own: str
    others: str


def add_unit(cell: str, unit: str) -> str:
    """A cell can also have words, such as 'falls behind', after its figures or in their place."""
    return re.sub(r"^([\d.,]+ / [\d.,]+)", rf"\1 {unit}", cell)


def convert_to_ms(cell: str) -> str:
    def convert(us: re.Match[str]) -> str:
        return f"{float(us[1]) / 1000:.2f} / {float(us[2]) / 1000:.1f} ms"

    return re.sub(r"^([\d.]+) / ([\d.]+)", convert, cell.replace(",", ""))


def describe_waits(series: Series, title: str, column: str, convert: Callable[[str], str]) -> str:
    """Tercet's times to a reply and to an acknowledgement, as far as the series has them."""
    rows = [(title + REPLY, "reply"), (title, "acknowledgement")]
    return "; ".join(f"{convert(series.cell(name, column))} to the {end}" for name, end in rows if name in series.rows)


def list_three_node_latencies() -> Iterator[Headline]:
    cores = "3 nodes and the client share 1 core"
    series = Series("aeron-three-nodes")
    for case, column in ("with a flush", "the same with a flush"), ("no flush", "three on one core"):
        own = describe_waits(series, "Tercet, `spin`", column, convert_to_ms)
        aeron = convert_to_ms(series.cell("Aeron Cluster", column))
        yield Headline(f"1,000 events/s, {case}", f"{cores}, and poll", own, f"Aeron Cluster: {aeron} to the reply")
    series = Series("all-features")
    for title, suffix in ("plain events", ""), ("all features", " and all features"):
        own = f"{series.cell(title, 'p50, ms')} / {series.cell(title, 'p99, ms')} ms"
        if MISSED in own:
            own = own.replace(MISSED, "") + " (misses the p99 target)"
        yield Headline(f"65,000 events/s, with a flush{suffix}", cores, own, "")


def list_one_node_latencies() -> Iterator[Headline]:
    cores = "1 node and the client busy-poll on 1 core each"
    series = Series("aeron-one-node")
    for suffix, own_title, aeron_title in [
        ("", "Tercet, `spin`", "Aeron Cluster"),
        (", through shared memory", "Tercet, shared memory", "Aeron Cluster over IPC"),
    ]:
        own = describe_waits(series, own_title, "one in flight", lambda cell: add_unit(cell, "µs"))
        aeron = add_unit(series.cell(aeron_title, "one in flight"), "µs")
        yield Headline(f"one event in flight, no flush{suffix}", cores, own, f"Aeron Cluster: {aeron} to the reply")


def read_maximum() -> Headline:
    series = Series("peers")

    def rate(system: str) -> str:
        return series.cell(system, "maximum, events/s") + "/s"

    cores = f"3 nodes and the client share {series.cores} cores"
    others = (
        f"NATS JetStream, from a Python client: {rate('NATS JetStream, 3 nodes, sync always')}, "
        f"or {rate('NATS JetStream, 3 nodes, default sync')} without a flush"
    )
    own = f"{rate('Tercet, 3 nodes')} from `tercet bench`"
    return Headline("maximum rate of a new log, with a flush", cores, own, others)


def format_headlines(headlines: Sequence[Headline]) -> Iterator[str]:
    yield head("case", "nodes and cores", "Tercet", "for comparison")
    for line in headlines:
        yield row(line.case, line.cores, line.own, line.others)


def describe_origins(describe: Callable[[Series], str]) -> str:
    """Lists each distinct origin. There is only one after all series have been measured together."""
    return "; ".join(sorted({describe(Series(name)) for name in QUOTED_SERIES}))


def describe_build() -> Iterator[str]:
    if any(Series(name).build == "PGO" for name in QUOTED_SERIES):
        yield (
            "\nTercet's packages are built with profile-guided optimization (PGO), and most figures are from such a build. "
            "`cargo build --release` makes no such build. "
            "To make one, run `rustup component add llvm-tools` and `tools/packages/build-pgo`."
        )


def describe_method() -> Iterator[str]:
    yield f"\nMeasured on {describe_origins(lambda one: f'{one.processor}, {one.build}, commit {one.commit}')}."
    yield from describe_build()
    if "--lock-cache" in Series("all-features").text:
        yield (
            "\nIn this table's runs at 65,000 events/s, the nodes reused the files of expired log segments, "
            "which is faster than creating files. We kept these files in the page cache, "
            "because some virtual machines drop that cache, and stall. Each write was still flushed."
        )


def list_chart_rows(headlines: Sequence[Headline]) -> Iterator[Latency]:
    for line in headlines:
        if figures := re.match(r"([\d.]+) / ([\d.]+) (µs|ms)", line.own.replace(",", "")):
            yield Latency(line.case, line.cores, float(figures[1]), float(figures[2]), figures[3])


def describe_failover() -> str:
    series = Series("requirements")
    killed = series.cell("one core", "failover of a killed leader, ms").removesuffix(MISSED)
    frozen = series.cell("one core", "failover of a frozen leader, ms").removesuffix(MISSED)
    return (
        f"\n**Failover.** Publishers wait {killed} ms when the leader is killed, and {frozen} ms when it freezes "
        "(3 nodes and the client share 1 core)."
    )


def copy_table(section: str, series: Series, corner: str, titles: Iterable[str], columns: Sequence[str]) -> None:
    rows = [row(title, *(series.cell(title, column) for column in columns)) for title in titles]
    write_section(RESULTS_PAGE, section, [head(corner, *columns), *rows])


def copy_details() -> None:
    """These tables leave out the figures of the first table."""
    series = Series("requirements")
    copy_table("requirements", series, "", series.rows, [column for column in series.rows["required"] if column])
    series = Series("features")
    features = [title for title in series.rows if title != "plain events"]
    copy_table("features", series, "feature", features, ["p99 ÷ p99 of plain events"])
    series = Series("aeron-one-node")
    _, *cases = series.rows["Tercet, shared memory"]
    columns = [case for case in cases if case != "one in flight"]
    systems = [title for title, cells in series.rows.items() if "÷" not in title and cells.keys() >= set(columns)]
    copy_table("one-node", series, "p50 / p99, µs", systems, columns)
    series = Series("peers")
    copy_table("peers", series, "system", series.rows, ["p50 / p99 at 10,000/s, ms"])


def write_summaries() -> None:
    headlines = [*list_three_node_latencies(), read_maximum(), *list_one_node_latencies()]
    write_section(RESULTS_PAGE, "headlines", [*format_headlines(headlines), *describe_method()])
    short = format_headlines([line for line in headlines if line.case in README_CASES])
    machine = f"\nAll figures are from a virtual machine ({describe_origins(lambda one: one.processor)})."
    write_section(README, "headlines", [*short, describe_failover(), machine, *describe_build()])
    CHART.write_text(draw(list(list_chart_rows(headlines))))
    copy_details()


def record_series(name: str, lines: Iterable[str]) -> None:
    """Replaces a series in MEASUREMENTS.md, and updates the pages that quote the series."""
    write_section(MEASUREMENTS, name, lines)
    write_summaries()


if __name__ == "__main__":
    write_summaries()
