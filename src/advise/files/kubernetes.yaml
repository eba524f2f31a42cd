# kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: Secret
metadata:
  name: fastpaca
stringData:
  FASTPACA_API_KEY: "{api_key}"
  FASTPACA_CLUSTER_SECRET: "{cluster_secret}" #cluster
  # Your own. #archive
  FASTPACA_POSTGRES_URL: "{postgres_url}" #archive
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
    - port: {port}
---
apiVersion: v1
kind: Service
metadata:
  name: fastpaca
spec:
  selector:
    app: fastpaca
  ports:
    - port: {port}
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
  replicas: {nodes}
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
          minDomains: 3 #zones
          whenUnsatisfiable: {without_spread}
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
          image: {image}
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
            - containerPort: {port}
          envFrom:
            - secretRef:
                name: fastpaca
          env:
            - name: FASTPACA_NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # Kubernetes sets this label from version 1.35 on. #zones
            - name: FASTPACA_ZONE #zones
              valueFrom: #zones
                fieldRef: #zones
                  fieldPath: metadata.labels['topology.kubernetes.io/zone'] #zones
            # Listens on IPv4 and, where the pod has it, IPv6.
            - name: FASTPACA_LISTEN
              value: "[::]:{port}"
            - name: FASTPACA_DATA_DIR
              value: "/data"
            - name: FASTPACA_CLUSTER_SEED #cluster
              value: "fastpaca-nodes:{port}" #cluster{settings}
          # A restart does not help a node on a busy machine, so it gets five minutes to start, and one to respond.
          startupProbe:
            httpGet:
              path: /health/live
              port: {port}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          readinessProbe:
            httpGet:
              path: /health/ready
              port: {port}
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /health/live
              port: {port}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            limits:
              cpu: "{cpus}"
              memory: {memory}Mi
            requests:
              cpu: "{cpus_requested}"
              memory: {memory_requested}Mi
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
            storage: {disk}G
