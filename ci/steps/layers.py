#!/usr/bin/env python3
"""Checks that no import cycle spans more than five files and no import points up a layer.

The crates in LAYERED have layers. These are a crate's top-level modules, which must not import each
other in a loop, and the table in its lib.rs or main.rs defines their order.

A path counts as an import of the file that defines the item, even through a re-export. Comments
and tests are ignored.
Method calls go undetected, since `coordinator.mutex(..)` works without importing `recipes`.

Also checks that backends only refer to a recipe's kind when implementing another client's layout.
"""

import re
import sys
from pathlib import Path

CRATES = Path(__file__).resolve().parents[2] / "crates"
LAYERED = [f"leasehold-{name}" for name in ("core", "etcd", "zookeeper", "redis", "postgres", "sqlite", "cli")]
# Modules that belong to another one's layer. `args` lists the subcommands, some of which print it.
SHARED_LAYERS = {("leasehold-cli", "args"): "commands"}
NOT_BACKENDS = {"leasehold", "leasehold-cli", "leasehold-core", "leasehold-testkit"}
MAX_CYCLE = 5
USE = re.compile(r"^ *(?:pub(?:\(.*?\))? )?use ([^;]+);", re.M)
TEST_MODULE = re.compile(r"^#\[cfg\((?:(?:any|all)\()?test\b.*\n(?:#.*\n)*(?:pub\S* )?mod \w+(?:;| \{(?s:.*?)^\})", re.M)


def read_modules(sources, module=()):
    """Yields the path and source code of a module and all its descendants."""
    base = sources.joinpath(*module)
    file = next(file for file in (base / "lib.rs", base / "main.rs", base / "mod.rs", base.with_suffix(".rs")) if file.exists())
    code = TEST_MODULE.sub("", re.sub(r"(?m)^ *//.*\n", "", file.read_text()))
    yield module, code
    for child in re.findall(r"\bmod (\w+);", code):
        yield from read_modules(sources, (*module, child))


def used_paths(code):
    """Yields the paths of all `use` declarations."""
    for tree in USE.findall(code):
        prefixes = [""]
        for token in re.findall(r"[\w:*]+\{?|\}", re.sub(r" as \w+", "", tree)):
            if token == "}":
                prefixes.pop()
            elif token.endswith("{"):
                prefixes.append(prefixes[-1] + token[:-1])
            else:
                yield (prefixes[-1] + token).removesuffix("::self").split("::")


def resolve(modules, module, path):
    """Returns the module defining `path` as seen from `module`, or `module` if external."""
    if not path:
        return module
    first, *rest = path
    target = {"crate": (), "self": module, "super": module[:-1]}.get(first, (*module, first))
    if target in modules:
        return resolve(modules, target, rest)
    # Skip indented imports, which belong to an inner module rather than the file itself.
    for imported in used_paths(re.sub(r"(?m)^ +use [^;]+;", "", modules[module])):
        if imported[-1] == first and imported[0] != first:
            return resolve(modules, module, imported + rest)
    return module


def imports_of(modules, module):
    code = modules[module]
    inline = {tuple(path.split("::")) for path in re.findall(r"\w+(?:::\w+)+", USE.sub("", code))}
    return {resolve(modules, module, path) for path in [*used_paths(code), *inline]} - {module, ()}


def reachable(imports, start):
    found, pending = set(), {start}
    while pending:
        found |= pending
        pending = {target for module in pending for target in imports[module]} - found
    return found


def read_imports(sources):
    modules = dict(read_modules(sources))
    return {module: imports_of(modules, module) for module in modules if module}


def cycles_in(imports):
    reach = {module: reachable(imports, module) for module in imports}
    return {frozenset(other for other in reach[module] if module in reach[other]) for module in imports}


def named_kinds(crate):
    """Yields each `KeyKind` variant that a backend uses outside other clients' layouts."""
    for module, code in read_modules(crate / "src"):
        if not re.search(r"ClientLayout|ForeignQueueLayout|Curator", code):
            yield from ((module, kind) for kind in set(re.findall(r"KeyKind::[A-Z][a-z]\w*", code)))


def layer_problems(crate):
    """Yields the ways in which a crate's imports contradict its table of layers."""
    sources = CRATES / crate / "src"
    imports = read_imports(sources)
    layer_of = {module: SHARED_LAYERS.get((crate, module[0]), module[0]) for module in imports}
    top_level = {layer: set() for layer in layer_of.values()}
    for module, targets in imports.items():
        top_level[layer_of[module]] |= {layer_of[target] for target in targets}

    for cycle in cycles_in(top_level):
        if len(cycle) > 1:
            yield f"{crate}: {', '.join(sorted(cycle))} import each other"

    root = next(file for file in (sources / "lib.rs", sources / "main.rs") if file.exists())
    section = root.read_text().partition("//! # Layers\n")[2].partition("//! # ")[0]
    layers = re.findall(r"(?m)^//! \| `(\w+)` \|", section)
    if stale := set(layers) - set(top_level):
        yield f"{crate}: in the table of layers in {root.name}, but not a module: {', '.join(sorted(stale))}"
    if unknown := set(top_level) - set(layers):
        yield f"{crate}: missing in the table of layers in {root.name}: {', '.join(sorted(unknown))}"
        return

    for module, targets in imports.items():
        for target in targets:
            if layers.index(layer_of[target]) > layers.index(layer_of[module]):
                yield f"{crate}: {'::'.join(module)} imports {'::'.join(target)}, which is in a higher layer"


def main():
    name = "::".join
    crates = sorted(CRATES.iterdir())
    problems = [problem for crate in LAYERED for problem in layer_problems(crate)]
    cycles = [(crate.name, cycle) for crate in crates for cycle in cycles_in(read_imports(crate / "src"))]
    problems += [
        f"{len(cycle)} files of {crate} import each other: {', '.join(sorted(map(name, cycle)))}"
        for crate, cycle in cycles
        if len(cycle) > MAX_CYCLE
    ]
    problems += [
        f"{crate.name}: {name(module)} names {kind}; ask the kind for a property instead"
        for crate in crates
        if crate.name not in NOT_BACKENDS
        for module, kind in named_kinds(crate)
    ]
    if problems:
        sys.exit("\n".join(sorted(problems)))
    largest = max(len(cycle) for _, cycle in cycles)
    print(f"{len(crates)} crates, no import points up, the largest cycle has {largest} files")


if __name__ == "__main__":
    main()
