#!/usr/bin/env python3
"""Checks the writing rules of CONTRIBUTING.md that a program can check.

Reads Markdown, and in Rust files and shell scripts the comments, messages and function names.
Ignores text in backticks.
"""
import re
import subprocess
import sys
from pathlib import Path

MAX_COMMENT_COLUMNS = 100

PRONOUN = re.compile(r"\b(who|whoever|whom|whose|(some|no|every|any)body|he|him|himself)\b", re.I)
QUESTION = re.compile(r"//[/!]\s*(What|Who|Whom|Whose|Where|Whether|That|How it)\b")
# Code, placeholders, the subcommand `who` and ZooKeeper's option `share=everybody`.
NOT_PROSE = re.compile(r"`[^`]*`|(leasehold|\{BINARY\}) who|\{\w+\}|share (with|must be) everybody")

ROOT = Path(__file__).resolve().parents[2]


def files():
    """Returns the Rust, shell and Markdown files, without the recorded benchmark results."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output([*command, ":!tests/tools/bench/results"], cwd=ROOT, text=True)
    suffixes = (".rs", ".sh", ".md")
    return [n for n in names.splitlines() if n.endswith(suffixes) and (ROOT / n).exists()]


def prose_in_code(line):
    """Returns the strings of three or more words, and the function names."""
    strings = [s for s in re.findall(r'"((?:[^"\\]|\\.)*)"', line) if len(s.split()) > 2]
    return " ".join(strings + [name.replace("_", " ") for name in re.findall(r"\bfn (\w+)", line)])


def main():
    problems = []
    for name in files():
        is_markdown, in_doc_comment = name.endswith(".md"), False
        comment = "# " if name.endswith(".sh") else "//"
        for number, line in enumerate((ROOT / name).read_text("utf-8").splitlines(), 1):
            is_comment = not is_markdown and line.lstrip().startswith(comment)
            prose = NOT_PROSE.sub("", line if is_markdown or is_comment else prose_in_code(line))
            if pronoun := PRONOUN.search(prose):
                problems.append(f"{name}:{number}: use a noun instead of '{pronoun[0]}'")
            if is_comment and len(line) > MAX_COMMENT_COLUMNS:
                problems.append(f"{name}:{number}: wrap at {MAX_COMMENT_COLUMNS} columns")
            if is_comment and not in_doc_comment and QUESTION.match(line.lstrip()):
                problems.append(f"{name}:{number}: start with a verb or a noun phrase")
            in_doc_comment = line.lstrip().startswith(("///", "//!"))
    print(*problems, f"{len(problems)} problems", sep="\n")
    return 1 if problems else 0


sys.exit(main())
