# Pods find each other through this Service. It must list every running pod, ready or not.
apiVersion: v1
kind: Service
metadata: {name: orders-coord}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: orders}
  ports: [{name: coord, port: 7400}]
---
# Web requests use this Service, which lists only ready pods.
apiVersion: v1
kind: Service
metadata: {name: orders}
spec:
  selector: {app: orders}
  ports: [{name: http, port: 80, targetPort: 8000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders}
spec:
  replicas: 3
  strategy:  # never Recreate, which loses the group's data
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      terminationGracePeriodSeconds: 60  # 30 s for gunicorn's workers, then 20 s to leave the group
      securityContext: {runAsUser: 1000, fsGroup: 1000}
      topologySpreadConstraints:  # a lost node should take only one voter
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {app: orders}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: app
          image: example.com/orders:1
          command: [gunicorn, --preload, --workers=2, --bind=0.0.0.0:8000, "app:app"]
          env:
            - {name: STATE_DIRECTORY, value: /state/coord}
            - {name: COORD_SECRET, valueFrom: {secretKeyRef: {name: orders, key: coord}}}
          ports: [{containerPort: 8000}, {containerPort: 7400}, {containerPort: 9464}]
          livenessProbe: {httpGet: {path: /livez, port: 9464}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: 8000}, periodSeconds: 2, timeoutSeconds: 3}
          volumeMounts: [{name: state, mountPath: /state}]
      volumes:
        - {name: state, emptyDir: {}}  # survives a restart of the container
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: orders}
spec:
  maxUnavailable: 1  # nodes are drained one at a time
  selector: {matchLabels: {app: orders}}
