#!/bin/sh
# A stand-in for the kubelet. Like the real one, it reports the node's status when it starts, renews the node's
# lease, and confirms the end of evicted pods. It runs no container.
#
# The version of the package lab-kernel decides whether the node is Ready: none that ends in "bad" is.
set -eu
: "${API:?}" "${CREDENTIALS:?}" "${NODE:?}"

# METHOD PATH [BODY]
request() {
    type=application/json
    [ "$1" != PATCH ] || type=application/merge-patch+json
    curl --silent --show-error --fail --cacert "$CREDENTIALS/ca.pem" --cert "$CREDENTIALS/admin.pem" --key "$CREDENTIALS/admin.key" \
        --request "$1" --header "Content-Type: $type" ${3:+--data "$3"} "$API$2"
}

report_status() {
    ready=True
    ! grep -qs 'bad$' /usr/share/lab-kernel/version || ready=False
    conditions="[{\"type\": \"Ready\", \"status\": \"$ready\"}]"
    boot=$(cat /proc/sys/kernel/random/boot_id)
    request PATCH "/api/v1/nodes/$NODE/status" "{\"status\": {\"conditions\": $conditions, \"nodeInfo\": {\"bootID\": \"$boot\"}}}"
}

until report_status > /dev/null; do sleep 1; done
pod=/api/v1/namespaces/default/pods/on-$NODE
while sleep 1.5; do
    now=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)
    request PATCH "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/$NODE" "{\"spec\": {\"renewTime\": \"$now\"}}" > /dev/null || continue
    if request GET "$pod" 2> /dev/null | grep -q deletionTimestamp; then
        request DELETE "$pod?gracePeriodSeconds=0" > /dev/null || true
    fi
done
