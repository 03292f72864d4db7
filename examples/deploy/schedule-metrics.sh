#!/bin/sh
# Exports the health of every scheduled job to the Prometheus node exporter's textfile collector.
# Run it as root every minute, and alert if a value is 1 or the metric is absent. It needs jq.
set -eu
cd /var/lib/prometheus/node-exporter
trap '[ $? -eq 0 ] || rm -f jobs.prom' EXIT # don't leave stale values behind after an error

# The shell reads this file, so the URL in it must be quoted.
# shellcheck source=/dev/null
. /etc/leasehold/env
export LEASEHOLD_URL

# Exit status 2 only means that a job is unhealthy.
listing=$(/usr/local/bin/leasehold schedule ls --json) || [ $? -eq 2 ]
printf '%s' "$listing" | jq -r '
    (if .overdue or .failing then 1 else 0 end) as $value
    | "scheduled_job_unhealthy{schedule=\(.name | tojson)} \($value)"' > jobs.tmp
mv jobs.tmp jobs.prom
