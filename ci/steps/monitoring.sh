#!/usr/bin/env bash
# Checks the Prometheus rules and the dashboard's queries in examples/deploy.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../examples/deploy"

promtool check config prometheus.yml
promtool test rules ../../ci/steps/rules-test.yml

# promtool parses queries only as rules.
python3 - <<'END' | promtool check rules /dev/stdin
import json
panels = json.load(open("dashboard.json"))["panels"]
queries = [t["expr"].replace("$__rate_interval", "1m") for p in panels for t in p["targets"]]
rules = [{"record": f"query{i}", "expr": query} for i, query in enumerate(queries)]
print(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
END

grep -ohE 'leasehold_\w+' rules.yml dashboard.json | sed -E 's/_seconds_(sum|count)$/_seconds/' |
    while read -r name; do
        grep -qF "\"$name\"" ../../crates/leasehold-core/src/observability/metrics.rs ||
            { echo "leasehold has no metric $name" >&2; exit 1; }
    done
echo 'all metrics exist'
