# Runs PostgreSQL from conda-forge in a pod on the node named node2. A scenario sources it.
# shellcheck shell=bash disable=SC2154

postgresql=$checks/postgresql

# The programs have their prefix compiled in, so the pod mounts them at the same path. They need the host's C library.
fetch_postgresql() {
    micromamba create --yes --quiet --root-prefix "$checks/mamba" --prefix "$postgresql" --override-channels \
        --channel conda-forge postgresql=17 || return
    mkdir -p "$postgresql/host" || return
    ldd "$postgresql"/bin/{postgres,initdb,pg_controldata,psql} | grep -oE '[[:space:]]/(usr/)?lib[^ ]*' | sort -u |
        xargs cp -L -t "$postgresql/host" || return
    echo 'postgres:x:999:999::/data:/bin/sh' >"$postgresql/passwd"
}

# `lay_postgresql K` gives node K the programs, which stand for an image.
lay_postgresql() { cp -a "$postgresql" "$LAB_STATE/node$1/rancher/lib/"; }

# `postgresql_up SOURCE [LOG]` creates the StatefulSet. SOURCE is the source of its volume, as YAML. LOG is that of a
# second volume, for the write-ahead log; the volumes then decide on the node.
postgresql_up() {
    local loader selector='kubernetes.io/hostname: node2' log_option='' log_volume='' log_mount=''
    [ $# = 1 ] || selector='' log_option=--waldir=/wal/pg log_volume="- {name: wal, $2}" log_mount='- {name: wal, mountPath: /wal}'
    loader=$(ldd "$BASH" | awk '$1 ~ /ld-linux/ { print $1 }')
    kube apply -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: postgresql}
spec:
  serviceName: postgresql
  selector: {matchLabels: {app: postgresql}}
  template:
    metadata: {labels: {app: postgresql}}
    spec:
      nodeSelector: {$selector}
      terminationGracePeriodSeconds: 120
      securityContext: {runAsUser: 999}
      volumes:
      - {name: programs, hostPath: {path: /var/lib/rancher/postgresql}}
      - {name: data, $1}
      $log_volume
      containers:
      - name: postgresql
        image: bed.invalid/busybox:1
        env:
        - {name: PATH, value: '$postgresql/bin:/bin'}
        - {name: LD_LIBRARY_PATH, value: '$postgresql/host'}
        - {name: PGDATA, value: /data/pg}
        command:
        - sh
        - -ec
        - |
          exec >>/data/log 2>&1
          [ -e /data/pg/PG_VERSION ] || initdb --no-locale --auth=trust $log_option
          pg_controldata | grep 'cluster state'
          exec postgres -k /data -h ''
        volumeMounts:
        - {name: programs, mountPath: '$postgresql', readOnly: true}
        - {name: programs, mountPath: '$loader', subPath: 'host/${loader##*/}', readOnly: true}
        - {name: programs, mountPath: /etc/passwd, subPath: passwd, readOnly: true}
        - {name: data, mountPath: /data}
        $log_mount
END
}
