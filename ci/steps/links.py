#!/usr/bin/env python3
"""Checks the relative links and their anchors, offline.

    ci/steps/links.py              in the Markdown files, as GitHub shows them
    ci/steps/links.py DIRECTORY    in the pages that rustdoc has written to this directory

A page included in rustdoc may only link to a source file to refer to an API item defined there.

The first form also checks source files and folders mentioned in backticks in Markdown and comments.
Each must be either relative to its page or a suffix of a path in the repository. Finally, it checks
that every guide page has a title and links to both the contents and the next page.
"""
import html
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
GUIDE = ROOT / "crates/leasehold/src/guide"

EXTERNAL = re.compile(r"https?://|mailto:")
CODE_BLOCK = re.compile(r"^ *(```+).*?^ *\1$", re.M | re.S)
CODE_SPAN = re.compile(r"(`+)(?:(?!\n\n).)+?\1", re.S)
DEFINITION = re.compile(r"^\[([^]]+)\]: +(\S+).*$", re.M)
# Matches `[text](target)`, `[text][label]` or `[label]`, but not escaped brackets, checkboxes or
# footnotes.
LINK = re.compile(r"(?<!\\)\[(?![ x]\]|\^)([^][]+)\](?:\(([^)\s]*)[^)]*\)|\[([^]]*)\])?")
# A source file, or a folder with its parent. A lone folder name could just as well be a key prefix.
SOURCE_NAME = re.compile(r"(?:[\w.-]+/)*[\w-]+\.(?:rs|sh|py|lua|sql|go|java)|(?:[\w.-]+/){2,}")
COMMENT = {".rs": re.compile(r"^ *//.*", re.M), ".sh": re.compile(r"^ *#.*", re.M)}
# Files that belong to other projects.
FOREIGN_SOURCES = {"zkServer.sh", "session/connection.rs", "session/watch.rs"}


def blank(match):
    """Returns filler text with the same length and line breaks as the match."""
    return re.sub(r".", "_", match[0])


@cache
def repository_files():
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return [ROOT / name for name in names if (ROOT / name).exists()]


@cache
def path_endings():
    """Returns every suffix of every file and folder path in the repository."""
    files = [file.relative_to(ROOT) for file in repository_files()]
    paths = {path.parts for file in files for path in (file, *file.parents)}
    return {parts[start:] for parts in paths for start in range(len(parts))}


@cache
def anchors(page):
    """Returns the anchors of a page. GitHub derives them from the headings."""
    text = page.read_text("utf-8")
    if page.suffix == ".html":
        if redirect := re.search(r'http-equiv="refresh" content="0;URL=([^"]+)"', text):
            return anchors(page.parent / redirect[1])
        return set(re.findall(r' id="([^"]+)"', text))
    found = set()
    if page.suffix == ".md":
        for heading in re.findall(r"^#+ +(.+)", CODE_BLOCK.sub("", text), re.M):
            anchor = re.sub(r"[^\w -]", "", LINK.sub(r"\1", heading).lower()).replace(" ", "-")
            numbered = (f"{anchor}-{n}" if n else anchor for n in range(len(found) + 1))
            found.add(next(candidate for candidate in numbered if candidate not in found))
    return found


def is_dead(page, target):
    if EXTERNAL.match(target):
        return False
    name, _, anchor = target.partition("#")
    file = Path(os.path.normpath(page.parent / unquote(name))) if name else page
    if not file.exists():
        return True
    return bool(anchor) and not (file.is_file() and {anchor, unquote(anchor)} & anchors(file))


def is_prose_in_source(page, label, target):
    """Returns whether an included page's source link refers to neither an item nor an example."""
    file = page.parent / target.partition("#")[0]
    if file.suffix != ".rs" or not (page.parent / "links.txt").exists():
        return False
    code = re.sub(r"//.*", "", file.read_text("utf-8"))
    # A macro can define a method, so the method's type is enough.
    names = label.strip("`").split("::")[-2:] if re.fullmatch(r"`[\w:]+`", label) else []
    is_item = ({*names} - {"leasehold"}) & {file.stem, file.parent.name, *re.findall(r"\w+", code)}
    return not is_item and "fn main(" not in code


def markdown_problems(page):
    text = CODE_BLOCK.sub(blank, page.read_text("utf-8"))
    definitions = {label.lower(): target for label, target in DEFINITION.findall(text)}
    unused = set(definitions)
    # The filler keeps all positions, so a label with backticks can be read from the text.
    for link in LINK.finditer(CODE_SPAN.sub(blank, DEFINITION.sub(blank, text))):
        label = " ".join(text[slice(*link.span(3 if link[3] else 1))].split())
        target = link[2]
        if target is None:
            target = definitions.get(label.lower())
            unused.discard(label.lower())
        if target is None:
            yield f"[{label}] has no definition"
        elif is_dead(page, target):
            yield f"dead link to {target}"
        elif is_prose_in_source(page, label, target):
            yield f"[{label}] is no item of {target}; link to Markdown instead"
    yield from (f"the definition of [{label}] is unused" for label in sorted(unused))


def source_name_problems(file):
    text = file.read_text("utf-8")
    prose = CODE_BLOCK.sub("", text) if file.suffix == ".md" else "\n".join(COMMENT[file.suffix].findall(text))
    for span in CODE_SPAN.finditer(prose):
        name = span[0].strip("`")
        if not SOURCE_NAME.fullmatch(name) or name in FOREIGN_SOURCES:
            continue
        if Path(name).parts not in path_endings() and not (file.parent / name).exists():
            yield f"`{name}` does not exist"


def guide_problems():
    """Checks the guide's pages, taking their order from the table of contents."""
    contents = (GUIDE / "README.md").read_text("utf-8")
    links = [LINK.search(item) for item in re.findall(r"^- (.+)", contents, re.M)]
    names = [(link[3] or link[1]).lower() for link in links]
    names = [name for name in names if (GUIDE / f"{name}.md").exists()]
    for page in GUIDE.glob("*.md"):
        if page.stem not in ("README", *names):
            yield page, "is not in the contents"

    for name, following in zip(names, [*names[1:], None]):
        page = GUIDE / f"{name}.md"
        text = CODE_BLOCK.sub("", page.read_text("utf-8"))
        if not text.startswith("# ") or "\n# " in text:
            yield page, "needs a single title, in its first line"
        footer = "[Contents]"
        if following:
            title = (GUIDE / f"{following}.md").read_text("utf-8").splitlines()[0].removeprefix("# ")
            footer += f" · Next: [{title}][{following}]"
        if not DEFINITION.sub("", text).rstrip().endswith(footer):
            yield page, f"needs the footer {footer}"


def rustdoc_problems(page, items):
    """Checks what rustdoc doesn't: anchors, file links and links in text from another crate."""
    # The rest of a page is generated, or comes from the traits of dependencies.
    text = re.split(r'<h2 id="(?:synthetic|blanket)-implementations"', page.read_text("utf-8"))[0]
    for block in re.findall(r'<div class="docblock">.*?</div></(?:details|section)>|<dd>.*?</dd>', text, re.S):
        # An unresolved link keeps its brackets, or has a Rust path as its target.
        unresolved = re.findall(r"\[<code>(\w+)[^<]*</code>\]", block)
        for target in map(html.unescape, re.findall(r'<a href="([^"]*)"', block)):
            if rust_path := re.match(r"(\w+)(::|#|$)", target):
                unresolved.append(rust_path[1])
            elif is_dead(page, target):
                yield f"dead link to {target}"
        yield from (f"unresolved link to {name}" for name in unresolved if name in items)


def main():
    if len(sys.argv) > 1:
        doc = Path(sys.argv[1])
        crates = [crate.name.replace("-", "_") for crate in (ROOT / "crates").iterdir()]
        pages = [page for crate in crates for page in (doc / crate).rglob("*.html")]
        items = {"crate", *crates, *(page.stem.split(".")[-1] for page in pages)} - {"index", "all"}
        problems = set()
        for page in pages:
            # A link to a crate resolves only if its pages exist already. Dependencies have no
            # pages, and only `leasehold` is certain to be built after the rest.
            expected = items if page.is_relative_to(doc / "leasehold") else set()
            problems |= {(page, problem) for problem in rustdoc_problems(page, expected)}
    else:
        pages = [file for file in repository_files() if file.suffix == ".md"]
        problems = {(page, problem) for page in pages for problem in markdown_problems(page)}
        problems |= set(guide_problems())
        with_prose = [file for file in repository_files() if file.suffix in (".md", *COMMENT)]
        problems |= {(file, problem) for file in with_prose for problem in source_name_problems(file)}
    for page, problem in sorted(problems):
        print(f"{os.path.relpath(page)}: {problem}")
    print(f"{len(pages)} pages, {len(problems)} problems")
    return 1 if problems or not pages else 0


sys.exit(main())
