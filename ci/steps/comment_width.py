#!/usr/bin/env python3
"""Checks that comments stay within the line length set in CONTRIBUTING.md."""
import subprocess
import sys
from pathlib import Path

MAX_COMMENT_COLUMNS = 100

ROOT = Path(__file__).resolve().parents[2]


def files():
    """Returns the Rust files and the shell scripts."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.rs", "*.sh"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [name for name in names if (ROOT / name).exists()]


def problems_in(name):
    """Yields a message for each overlong comment line in a file."""
    comment = "# " if name.endswith(".sh") else "//"

    for number, line in enumerate((ROOT / name).read_text("utf-8").splitlines(), 1):
        text = line.lstrip()
        if text.startswith(comment) and len(line) > MAX_COMMENT_COLUMNS:
            yield f"{name}:{number}: wrap at {MAX_COMMENT_COLUMNS} columns"


def main():
    problems = [problem for name in files() for problem in problems_in(name)]
    print(*problems, f"{len(problems)} problems", sep="\n")
    return 1 if problems else 0


sys.exit(main())
