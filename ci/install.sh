#!/usr/bin/env bash
# Checks for the programs that the tests need and installs any that are missing or too old, without
# leaving a server running.
#
#     ci/install.sh test    for ci/test.sh and ci/compare.sh
#     ci/install.sh gate    also for ci/verify.sh
#     ci/install.sh         also for ci/nightly.sh
#
# Prefers apt, run as root or with sudo. Failing that, micromamba installs the programs for the
# `test` level into the target directory, where ci/lib/installed.sh picks them up. Debian's Go, JDK
# and Node.js are too old for the peers in the nightly steps, so you have to install those yourself.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly level=${1:-nightly}
case $level in
    test | gate | nightly) ;;
    *)
        echo 'usage: ci/install.sh [test|gate]' >&2
        exit 2
        ;;
esac

# fail LINE...
fail() {
    printf '%s\n' "$@" '"cargo test" runs the tests that need no server.' >&2
    exit 1
}

[ "$(uname)" = Linux ] || fail 'Starting the servers needs Linux.'
command -v cargo >/dev/null || { echo 'missing: cargo; see https://rustup.rs' >&2; exit 1; }

. ci/lib/apt.sh
. ci/lib/requirements.sh

# The missing packages that only apt can install.
missing=()
# The requirements that are not met.
unmet=()

# need PACKAGE TEST...: the package is missing if the test fails.
need() {
    local package=$1
    shift
    "$@" >/dev/null 2>&1 || missing+=("$package")
}

# Sets `unmet`. Falls back to an existing local copy if the system's program is unsuitable.
check_requirements() {
    local name
    unmet=()
    for name in "${requirements[@]}"; do
        if is_met "$name"; then
            continue
        fi

        if [ -z "$(selection "$name")" ] && has_local_copy "$name"; then
            select_local_copy "$name"
        else
            unmet+=("$name")
        fi
    done
}

# Never override a program that the user selected.
reject_unsupported_selections() {
    local name
    for name in "${unmet[@]}"; do
        if [ "$name" = zookeeper ] && ! is_met java; then
            continue
        fi

        if is_chosen_by_user "$name"; then
            fail "${variable[$name]}=$(selection "$name"): $(problem "$name")" 'Change or unset this variable.'
        fi
    done
}

# Installs the missing packages, plus any requirement for which apt has a suitable version.
install_with_apt() {
    local name package packages=("${missing[@]}")
    for name in "${unmet[@]}"; do
        # Don't upgrade an installed server, since it may be in use.
        [ -z "$(server_version "$name")" ] || continue

        for package in ${debian_packages[$name]}; do
            if is_new_enough "$name" "$(apt_version "$package")"; then
                packages+=("$package")
            fi
        done
    done
    [ ${#packages[@]} -gt 0 ] || return 0

    # If apt fails, we can still try micromamba.
    apt_install "${packages[@]}" || return 0
    missing=()
    check_requirements
}

install_with_micromamba() {
    local name
    for name in "${unmet[@]}"; do
        # ZooKeeper may only have been missing Java.
        if is_met "$name" || is_chosen_by_user "$name"; then
            continue
        fi

        echo "installing $name into $copies, which can take some minutes"
        install_local_copy "$name" || { echo "the installation of $name has failed" >&2; break; }
        select_local_copy "$name"
    done
    check_requirements
}

fail_with_instructions() {
    local name command='apt-get install'
    for name in "${unmet[@]}"; do
        command+=" ${debian_packages[$name]}"
    done

    fail "The tests cannot run without ${unmet[*]}. There are two ways to install:" \
        "  1. As root, on a system as new as Debian 12: $command" \
        '  2. Without root: put micromamba (https://mamba.readthedocs.io) into PATH, and run this again.' \
        '     This needs access to conda-forge, Maven Central and the Go module proxy.' \
        'To use your own programs, set the variables that tests/README.md lists.'
}

# Writes the file for ci/lib/installed.sh.
record_local_copies() {
    local name used=()
    mkdir -p "$copies"
    for name in "${requirements[@]}"; do
        if [ "$(selection "$name")" = "${local_copy[$name]}" ]; then
            # shellcheck disable=SC2016 # the reader expands the variable
            printf '[ -n "${%s:-}" ] || export %s=%q\n' "${variable[$name]}" "${variable[$name]}" "${local_copy[$name]}"
            used+=("$name")
        fi
    done >"$copies/selected"

    [ ${#used[@]} -eq 0 ] || echo "using ${used[*]} from $copies"
}

need gcc command -v cc
need libc6-dev cc -E -include stdlib.h -x c /dev/null
if [ "$level" != test ]; then
    need shellcheck command -v shellcheck
    need python3 command -v python3
    need redis-server command -v "${LEASEHOLD_REDIS_BIN:-redis-server}"
    if [ -z "${LEASEHOLD_POSTGRES_BIN:-}" ]; then
        need postgresql compgen -G '/usr/lib/postgresql/*/bin/postgres'
    fi
    need openssl command -v openssl
    need pgbouncer command -v "${LEASEHOLD_PGBOUNCER_BIN:-/usr/sbin/pgbouncer}"
    need ca-certificates test -e /etc/ssl/certs/ca-certificates.crt
    need groff-base command -v groff
    need sqlite3 command -v sqlite3
    need patch command -v patch
fi
if [ "$level" = nightly ]; then
    need etcd-client command -v etcdctl
    need pgpool2 command -v "${LEASEHOLD_PGPOOL_BIN:-/usr/sbin/pgpool}"
    need nginx command -v "${LEASEHOLD_NGINX_BIN:-/usr/sbin/nginx}"
    need haproxy command -v "${LEASEHOLD_HAPROXY_BIN:-/usr/sbin/haproxy}"
    need mariadb-server command -v mariadbd /usr/sbin/mariadbd
    need curl command -v curl
    need g++ command -v c++
    need libssl-dev test -e /usr/include/openssl/ssl.h
    need pkg-config command -v pkg-config
    need iproute2 command -v ip
    need nftables command -v nft
    need valgrind command -v valgrind
    need strace command -v "${LEASEHOLD_STRACE_BIN:-strace}"
    need util-linux command -v nsenter
    need mount command -v mount
    need bindfs command -v bindfs
    need python3-venv "${LEASEHOLD_PYTHON_BIN:-python3}" -c "import ensurepip, venv"
    need prometheus command -v promtool
    need maven command -v mvn
    need libcurator-recipes-java test -e /usr/share/java/curator-recipes.jar
fi

check_requirements
reject_unsupported_selections
for name in "${unmet[@]}"; do
    problem "$name"
done

if [ ${#missing[@]} -eq 0 ] && [ ${#unmet[@]} -eq 0 ]; then
    echo 'nothing to install'
elif prepare_apt; then
    install_with_apt
fi

if [ ${#missing[@]} -gt 0 ]; then
    fail "Run as root: apt-get install ${missing[*]}" \
        'Or install their equivalents for this system, and set the variables that tests/README.md lists.'
fi

if [ ${#unmet[@]} -gt 0 ] && command -v micromamba >/dev/null; then
    install_with_micromamba
fi

reject_unsupported_selections
[ ${#unmet[@]} -eq 0 ] || fail_with_instructions
record_local_copies
