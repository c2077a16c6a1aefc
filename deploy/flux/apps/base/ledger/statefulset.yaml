apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: inferadb-ledger
  namespace: inferadb
  labels:
    app.kubernetes.io/name: inferadb-ledger
    app.kubernetes.io/instance: inferadb-ledger
    app.kubernetes.io/version: v0.1.0
    app.kubernetes.io/component: ledger
    app.kubernetes.io/part-of: inferadb
    app.kubernetes.io/managed-by: kustomize
spec:
  replicas: 3
  serviceName: inferadb-ledger
  # Bootstrap needs all initial members at once; starting them in order would deadlock.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: inferadb-ledger
  template:
    metadata:
      labels:
        app.kubernetes.io/name: inferadb-ledger
        app.kubernetes.io/instance: inferadb-ledger
        app.kubernetes.io/version: v0.1.0
        app.kubernetes.io/component: ledger
        app.kubernetes.io/part-of: inferadb
        app.kubernetes.io/managed-by: kustomize
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: inferadb-ledger
      automountServiceAccountToken: false
      # The variables that Kubernetes generates for a service named ledger would look like settings.
      enableServiceLinks: false
      # LEDGER_SHUTDOWN_DRAIN_TIMEOUT plus two minutes to transfer leadership, flush and close the store. A pod that
      # restarts while all others are up exits within seconds; only pods that shards still need take longer.
      terminationGracePeriodSeconds: 3720
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: inferadb-ledger
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: inferadb-ledger
      containers:
        - name: ledger
          image: inferadb/ledger:v0.1.0
          args: ["serve"]
          # The node derives its name from the ordinal in its host name, and its address and peers from the pod's DNS
          # name in the headless service. A namePrefix or another namespace therefore needs no change here.
          env:
            - name: LEDGER_LISTEN_ADDR
              value: 0.0.0.0:50051
            - name: LEDGER_HTTP_ADDR
              value: 0.0.0.0:9090
            - name: LEDGER_DATA_DIR
              value: /data
            - name: BOOTSTRAP_EXPECT
              value: "3"
            - name: LEDGER_SHUTDOWN_DRAIN_TIMEOUT
              value: 1h
          ports:
            - name: grpc
              containerPort: 50051
            - name: http
              containerPort: 9090
          # Generous, because opening a store replays its log.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 120
            terminationGracePeriodSeconds: 120
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A hung process ignores SIGTERM, so it does not get the pod's one-hour grace period.
            terminationGracePeriodSeconds: 120
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests:
              cpu: 1000m
              memory: 1Gi
            limits:
              cpu: 2000m
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          app.kubernetes.io/name: inferadb-ledger
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 50Gi
