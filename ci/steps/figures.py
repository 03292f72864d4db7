#!/usr/bin/env python3
"""Checks that the README's figures match the benchmark result pages.

Each table to check follows a `<!-- figures: PAGE N -->` comment. Its rows contain groups of N
figures, such as one per client. Each group must appear in a single row of PAGE, in the same order.
"""
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "tests/tools/bench/results"

TABLE = re.compile(r"^<!-- figures: (\S+) (\d+) -->\n((?:\|.*\n)+)", re.M)
# A cell containing a figure and an optional range.
FIGURE = re.compile(r" *(\d[\d,.]*)(?: \(.*\))? *")


def figures(cells):
    matches = [FIGURE.fullmatch(cell) for cell in cells]
    return [match[1].replace(",", "") for match in matches if match]


def contains(row, group):
    return any(row[start : start + len(group)] == group for start in range(len(row)))


def main():
    checked, problems = 0, []
    for page, size, table in TABLE.findall((ROOT / "README.md").read_text("utf-8")):
        results = [figures(line.split("|")) for line in (RESULTS / page).read_text("utf-8").splitlines()]
        for line in table.splitlines():
            title, *cells = line.split("|")[1:-1]
            for start in range(0, len(cells), int(size)):
                group = figures(cells[start : start + int(size)])
                checked += len(group)
                if group and not any(contains(row, group) for row in results):
                    problems.append(f"README.md: {title.strip()}: {page} has no row with {', '.join(group)}")
    print(*problems, f"{checked} figures, {len(problems)} problems", sep="\n")
    return 1 if problems or not checked else 0


sys.exit(main())
