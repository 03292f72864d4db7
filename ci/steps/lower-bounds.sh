#!/usr/bin/env bash
# Builds the published crates with all features and the oldest allowed direct dependencies, to
# detect bounds that are too low. Indirect dependencies use their newest versions. Takes minutes and
# needs the registry.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

. ci/lib/published.sh

copy=target/lower-bounds/workspace
rm -rf "$copy"
mkdir -p "$copy/crates"
cp Cargo.toml README.md "$copy"
for crate in $published; do
    cp -R "crates/$crate" "$copy/crates"
done

# Keep only the published crates, so test dependencies do not affect the choice of versions.
python3 - "$copy" <<'PYTHON'
import pathlib, re, sys

root = pathlib.Path(sys.argv[1])
workspace = root / "Cargo.toml"
text = re.sub(r"(?m)^members = .*$", 'members = ["crates/*"]', workspace.read_text(), count=1)
workspace.write_text(re.sub(r"(?m)^default-members = .*\n", "", text, count=1))
for manifest in root.glob("crates/*/Cargo.toml"):
    tables = re.split(r"(?m)^(?=\[)", manifest.read_text())
    manifest.write_text("".join(t for t in tables if not t.startswith(("[dev-dependencies", "[[test]]", "[[bench]]"))))
PYTHON

# The option is unstable. Only this command gets RUSTC_BOOTSTRAP, so the compiler stays stable.
RUSTC_BOOTSTRAP=1 cargo -Z direct-minimal-versions generate-lockfile --manifest-path "$copy/Cargo.toml"
cargo check --locked --manifest-path "$copy/Cargo.toml" --target-dir target/lower-bounds/target \
    --workspace --all-features --lib --bins
