# SPDX-License-Identifier: Apache-2.0
# dev.sh - the extended suite `etcd`, and the real etcd for the system tests.
# ./dev reads this file after those of tools/dev.
# shellcheck shell=bash

extension_help+='
  test long etcd           an extended suite:
      etcd                   etcd-api compared with real etcd, and under faults
                             Kubernetes, kubeadm, Patroni, Traefik and grpcurl (needs micromamba)
                             Kubernetes with 1.5 GB of objects (needs micromamba and 20 GiB of memory)'

long_suites+=(etcd)
short_system_test+=([etcd]=system_etcd_clients)
system_test_preparations+=(unpack_etcd)

unpack_etcd() { check "etcd: Debian's package, unpacked" system_python -m harness.etcd; }

check_beside_etcd() {
    check "etcd-api beside etcd 3.4" system_python extensions/etcd/tests/system/test_etcd_compare.py Etcd34
    check "etcd-api beside etcd 3.5" system_python extensions/etcd/tests/system/test_etcd_compare.py Etcd35
    check "etcd-api under faults" system_python extensions/etcd/tests/system/test_etcd_faults.py ManyFaults
    check "import from etcd 3.5" system_python extensions/etcd/tests/system/test_etcd_import.py Import
    check "export to etcd 3.5" system_python extensions/etcd/tests/system/test_etcd_export.py
}

check_other_programs() {
    local large="a large Kubernetes, moved to etcd and back"
    has_micromamba "Kubernetes, Patroni, Traefik and grpcurl" || return 0
    ensure programs postgres
    check "Kubernetes, Traefik and grpcurl: from conda-forge" system_python -m harness.conda || return
    check "grpcurl, Traefik and Patroni" system_python extensions/etcd/tests/system/test_etcd_programs.py
    check "Kubernetes and kubeadm" system_python extensions/etcd/tests/system/test_etcd_kubernetes.py

    has_memory "$large" $((20 * 1024 * ${LOCKSTEP_OBJECTS_MB:-1500} / 1500)) || return 0
    check "$large" system_python extensions/etcd/tests/system/test_etcd_large.py
}

long_etcd() {
    local -x LOCKSTEP_FULL=1
    ensure build test typescript node system
    built || return

    check "etcd 3.4 and 3.5: Debian's packages, unpacked" system_python -m harness.etcd 3.4 3.5
    check_beside_etcd
    check_other_programs
}
