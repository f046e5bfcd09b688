# The group's data exists only in the running pods, and is lost with them. If it must survive, use PostgreSQL or a
# StatefulSet instead. See docs/operations/kubernetes.md.

# Pods find each other through this Service. It must list every running pod, ready or not.
apiVersion: v1
kind: Service
metadata: {name: orders-coord}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {coord-group: orders}  # only pods that run a member have this label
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
  minReadySeconds: 10
  strategy:  # never Recreate, which loses the group's data
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders, coord-group: orders}}
    spec:
      terminationGracePeriodSeconds: 70  # preStop, then gunicorn's graceful timeout
      securityContext: {runAsUser: 1000, fsGroup: 1000}
      topologySpreadConstraints:  # a lost node should take only one voter
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: orders}}
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: app
          image: example.com/orders:1
          # After its last request, a worker needs up to 25 s to finish its jobs and leave the group.
          command: [gunicorn, --preload, --workers=2, --threads=8, --graceful-timeout=50, --bind=0.0.0.0:8000, "app:app"]
          env:
            - {name: COORD_GROUP, value: orders}
            - {name: COORD_DATA_DIR, value: /state/coord}
            - {name: COORD_SEEDS, value: "dns+tcp://orders-coord:7400"}  # the headless Service
            - {name: COORD_VOTERS, value: "3"}
            - {name: COORD_EXPECT, value: "1"}  # keep this: a rollout starts one pod at a time, so the first must bootstrap the group
            - {name: COORD_METRICS, value: "0.0.0.0:9464"}
            - {name: COORD_SECRET, valueFrom: {secretKeyRef: {name: orders, key: coord}}}
          ports: [{containerPort: 8000}, {containerPort: 7400}, {containerPort: 9464}]
          resources: {requests: {cpu: 100m, memory: 200Mi}}
          startupProbe: {httpGet: {path: /readyz, port: 9464}, periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 1800}
          readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 2, timeoutSeconds: 3}
          livenessProbe: {httpGet: {path: /livez, port: 9464}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          lifecycle: {preStop: {sleep: {seconds: 15}}}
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
