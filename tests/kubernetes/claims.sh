# Creates and lists claims of local volumes. It needs the function `kube`.
# shellcheck shell=bash

# `claim_directory NODE PATH` creates a volume and its claim. PATH ends with VOLUME_default_CLAIM, as local-path names it.
claim_directory() {
    local name claim
    IFS=_ read -r name _ claim <<<"${2##*/}"
    kube apply -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $2}
  claimRef: {namespace: default, name: $claim}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $claim}
spec: {accessModes: [ReadWriteOnce], volumeName: $name, resources: {requests: {storage: 1Gi}}}
END
}

claims() { kube get pvc -o 'jsonpath={range .items[*]}{.metadata.uid} {.spec.volumeName} {.status.phase}{"\n"}{end}'; }
