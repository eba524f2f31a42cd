# Made by `fastpaca advise plan --write` for 50 users (15 active concurrently), 3 nodes.
# kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: Secret
metadata:
  name: fastpaca
stringData:
  FASTPACA_API_KEY: "replace-by-the-output-of-openssl-rand-hex-32"
  FASTPACA_CLUSTER_SECRET: "replace-by-the-output-of-openssl-rand-hex-32"
---
apiVersion: v1
kind: Service
metadata:
  name: fastpaca-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: fastpaca
  ports:
    - port: 4000
---
apiVersion: v1
kind: Service
metadata:
  name: fastpaca
spec:
  selector:
    app: fastpaca
  ports:
    - port: 4000
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fastpaca
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: fastpaca
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fastpaca
spec:
  serviceName: fastpaca-nodes
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: fastpaca
  template:
    metadata:
      labels:
        app: fastpaca
    spec:
      # Longer than preStop and FASTPACA_SHUTDOWN_TIMEOUT_MS (25 s).
      terminationGracePeriodSeconds: 40
      automountServiceAccountToken: false
      # Kubernetes' variables for services begin like settings.
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: fastpaca
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: fastpaca
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsUser: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: fastpaca
          image: fastpaca
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          lifecycle:
            preStop:
              # The pod leaves its services while it still serves; then SIGTERM has it hand its leaderships over.
              sleep:
                seconds: 5
          ports:
            - containerPort: 4000
          envFrom:
            - secretRef:
                name: fastpaca
          env:
            - name: FASTPACA_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Listens on IPv4 and, where the pod has it, IPv6.
            - name: FASTPACA_LISTEN
              value: "[::]:4000"
            - name: FASTPACA_DATA_DIR
              value: "/data"
            - name: FASTPACA_CLUSTER_SEED
              value: "fastpaca-nodes:4000"
            - name: FASTPACA_MAX_CONNECTIONS_PER_ADDRESS
              value: "4096"
          # A restart does not help a node on a busy machine, so it gets five minutes to start, and one to respond.
          startupProbe:
            httpGet:
              path: /health/live
              port: 4000
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          readinessProbe:
            httpGet:
              path: /health/ready
              port: 4000
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /health/live
              port: 4000
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              cpu: "2"
              memory: 3584Mi
            requests:
              cpu: "0.5"
              memory: 234Mi
          volumeMounts:
            - name: data
              mountPath: /data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 40G
