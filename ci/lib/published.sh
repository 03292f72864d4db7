#!/usr/bin/env bash
# The published crates, in publishing order. Source this file.

# shellcheck disable=SC2034 # for the scripts that source this
readonly published='leasehold-core leasehold-memory leasehold-tls leasehold-etcd leasehold-zookeeper leasehold-redis
    leasehold-postgres leasehold-sqlite leasehold-kubernetes leasehold leasehold-testkit leasehold-cli'
