"""Reads and writes the generated sections of the pages about performance.

A section lies between `<!-- NAME -->` and `<!-- end of NAME -->`. In MEASUREMENTS.md, each section is one series of
runs, with its own commit and machine. So one series can be measured again without the others.
"""

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median

from common import ROOT, Result

MEASUREMENTS = ROOT / "perf/MEASUREMENTS.md"
RESULTS_PAGE = ROOT / "docs/PERFORMANCE_RESULTS.md"
README = ROOT / "README.md"
CHART = ROOT / "docs/images/latency.svg"
MISSED = " **missed**"
FALLS_BEHIND = "falls behind"
# A run that achieves less than this share of its rate has fallen behind.
RATE_SHARE_MIN = 0.97


def row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def head(*titles: str) -> str:
    return row(*titles) + "\n" + "|---" * len(titles) + "|"


def spread(values: Sequence[float], digits: int = 2) -> str:
    """The median, with the least and the greatest value."""
    middle, low, high = (f"{value:,.{digits}f}" for value in (median(values), min(values), max(values)))
    return f"{middle} ({low} to {high})" if len(values) > 1 else middle


def describe_runs(runs: int, seconds: float, not_valid: int) -> str:
    text = f"Medians of {runs} alternating runs of {seconds:g} s." if runs > 1 else f"One run of {seconds:g} s."
    return f"{text} Runs with a warning from `tercet bench`: {not_valid}." if not_valid else text


def run_git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, check=False, capture_output=True, text=True).stdout.strip()


def describe_origin(environment: Result) -> str:
    """Names the commit and the machine. `environment` is from `tercet bench --json`."""
    commit = run_git("describe", "--always") or "unknown"
    # The previous series has changed the pages, but not the program.
    if run_git("diff", "--name-only", "HEAD", "--", ":!*.md", ":!*.svg"):
        commit += "-dirty"
    machine = f"{os.cpu_count()} CPUs ({environment['cpu']}), {environment['kernel']}, {environment['file_system']}"
    return f"Commit {commit} ({environment['build']}), {time.strftime('%Y-%m-%d')}, {machine}."


def find_section(page: Path, name: str) -> re.Match[str]:
    found = re.search(f"(?<=<!-- {name} -->\n).*(?=<!-- end of {name} -->)", page.read_text(), re.DOTALL)
    if not found:
        sys.exit(f"{page} lacks the line <!-- {name} --> or <!-- end of {name} -->. Restore the line")
    return found


def write_section(page: Path, name: str, lines: Iterable[str]) -> None:
    text = "\n".join(lines) + "\n"
    old = find_section(page, name)
    page.write_text(old.string[: old.start()] + text + old.string[old.end() :])


class Series:
    """A section of MEASUREMENTS.md, without its spreads."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.text = re.sub(r" \([\d.,]+ to [\d.,]+\)", "", find_section(MEASUREMENTS, name)[0])
        origin = re.search(r"^Commit (\S+) \((.*?)\), .* (\d+) CPUs \((.*)\), ", self.text, re.MULTILINE)
        if not origin:
            sys.exit(f"the section {name} of {MEASUREMENTS} names no commit and machine. Measure the series again")
        self.commit = origin[1]
        self.build = "PGO" if "PGO" in origin[2] else "no PGO"
        self.cores = int(origin[3])
        self.processor = re.sub(r"\(R\)|\(TM\)| Processor| @.*", "", origin[4])
        # The cells, by the titles of their row and their column.
        self.rows: dict[str, dict[str, str]] = {}
        for table in re.findall(r"(?:^\|.*\n)+", self.text, re.MULTILINE):
            lines = [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()]
            for cells in lines[2:]:
                self.rows[cells[0]] = dict(zip(lines[0], cells, strict=True))

    def cell(self, title: str, column: str) -> str:
        if column not in self.rows.get(title, {}):
            sys.exit(f"the section {self.name} of {MEASUREMENTS} lacks '{title}', '{column}'. Measure the series again")
        return self.rows[title][column]
