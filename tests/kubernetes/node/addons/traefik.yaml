# As in k3s, the manifest of Traefik is only a HelmChart. `helm-controller` installs the chart.
---
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: traefik, namespace: kube-system, annotations: {objectset.rio.cattle.io/owner-name: traefik}}
spec: {chart: chart/traefik.yaml}
