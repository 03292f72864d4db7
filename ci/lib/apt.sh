#!/usr/bin/env bash
# Installs Debian packages without leaving a server running; sourced by ci/install.sh.

as_root=()

# Obtains root privileges and updates the package lists. Fails if apt cannot be used.
prepare_apt() {
    command -v apt-get >/dev/null || return 1

    if [ "$(id -u)" -ne 0 ]; then
        command -v sudo >/dev/null || return 1
        echo 'trying apt-get with sudo'
        sudo true || return 1
        as_root=(sudo)
    fi

    "${as_root[@]}" apt-get update -qq
}

# apt_version PACKAGE: prints the version that apt would install, without its epoch.
apt_version() {
    LC_ALL=C apt-cache policy "$1" | sed -En 's/^ *Candidate: ([0-9]+:)?([0-9][0-9.]*).*/\2/p'
}

# apt_install PACKAGE...: the caller tests the status, so `set -e` has no effect here.
apt_install() (
    echo "installing $*"

    # This policy stops Debian from starting servers during installation. Keep an existing policy.
    policy=/usr/sbin/policy-rc.d
    if ! [ -e "$policy" ]; then
        trap '"${as_root[@]}" rm -f "$policy"' EXIT
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy" || exit
    fi

    # Stop PostgreSQL's package from creating a cluster. The tests create their own.
    clusters=/etc/postgresql-common/createcluster.conf
    if [[ " $* " == *" postgresql "* ]] && ! [ -e "$clusters" ]; then
        "${as_root[@]}" install -d "${clusters%/*}"
        echo 'create_main_cluster = false' | "${as_root[@]}" install -m 644 /dev/stdin "$clusters" || exit
    fi

    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -qq --no-install-recommends "$@" >/dev/null || exit

    # The policy covers only the installation, so also disable the servers for the next boot.
    for service in etcd-server:etcd redis-server:redis-server postgresql:postgresql pgbouncer:pgbouncer \
        prometheus:prometheus nginx:nginx haproxy:haproxy mariadb-server:mariadb; do
        if [[ " $* " == *" ${service%:*} "* ]] && command -v systemctl >/dev/null; then
            "${as_root[@]}" systemctl --quiet disable "${service#*:}.service" ||
                echo "note: ${service#*:}.service may start at the next boot" >&2
        fi
    done
)
