# Traefik, with the names and labels that it has in k3s. It serves Ingresses, and has no custom resources.
# `helm-controller` fills in the words in capitals.
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: traefik-kube-system}
rules:
- {apiGroups: [''], resources: [namespaces, nodes, secrets, services], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik-kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: traefik-kube-system}
subjects: [{kind: ServiceAccount, name: traefik, namespace: kube-system}]
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: traefik, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: v1
kind: Service
metadata:
  name: traefik
  namespace: kube-system
  labels: &labels {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: traefik-kube-system}
spec:
  type: LoadBalancer
  clusterIP: TRAEFIK_ADDRESS
  selector: *labels
  ports: [{name: web, port: 80, targetPort: web}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: traefik
  namespace: kube-system
  labels: &labels {app.kubernetes.io/name: traefik, app.kubernetes.io/instance: traefik-kube-system}
spec:
  replicas: REPLICAS
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector: {matchLabels: *labels}
  template:
    metadata: {labels: *labels}
    spec:
      serviceAccountName: traefik
      priorityClassName: system-cluster-critical
      tolerations: [{key: CriticalAddonsOnly, operator: Exists}]
      topologySpreadConstraints: SPREAD
      containers:
      - name: traefik
        image: bed.invalid/traefik:1
        command: [traefik, '--entrypoints.web.address=:8000', --providers.kubernetesingress, --ping, --global.checknewversion=false]
        env: ENV
        ports: [{name: web, containerPort: 8000}]
        readinessProbe: {httpGet: {path: /ping, port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
---
# This stands for ServiceLB: a pod on each node passes port 80 to the Service. Each -l adds to the backlog.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: svclb-traefik, namespace: kube-system}
spec:
  selector: {matchLabels: {app: svclb-traefik}}
  template:
    metadata: {labels: {app: svclb-traefik}}
    spec:
      priorityClassName: system-node-critical
      containers:
      - name: lb-tcp-80
        image: bed.invalid/busybox:1
        command: [sh, -c, 'trap exit TERM; nc -llllllllllllllll -p 80 -e nc -w 2 TRAEFIK_ADDRESS 80 & wait']
        ports: [{containerPort: 80, hostPort: 80}]
