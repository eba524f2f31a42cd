# Made by `fastpaca advise plan --write` for 50 users (15 active concurrently), 3 nodes.
# The backup runner. Apply it in the namespace of the nodes, and upgrade it before them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: fastpaca-backups
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app: fastpaca-backups
  template:
    metadata:
      labels:
        app: fastpaca-backups
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsUser: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: backups
          image: fastpaca
          args: [backups, run, "--listen=[::]:4002", "s3://BUCKET/PREFIX"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          ports:
            - name: metrics
              containerPort: 4002
          envFrom:
            # Create this Secret with the bucket's credentials, such as AWS_ACCESS_KEY_ID. With a workload
            # identity, delete `envFrom`, and set the pod's `serviceAccountName`.
            - secretRef:
                name: fastpaca-backups
          env:
            - name: FASTPACA_API_KEY
              valueFrom:
                secretKeyRef:
                  name: fastpaca
                  key: FASTPACA_API_KEY
            - name: FASTPACA_URL
              value: "http://fastpaca:4000"
            - name: TMPDIR
              value: /data
          livenessProbe:
            httpGet:
              path: /health/live
              port: 4002
            periodSeconds: 30
            timeoutSeconds: 10
            failureThreshold: 10
          resources:
            limits:
              memory: 1024Mi
            requests:
              cpu: "0.1"
              memory: 128Mi
          volumeMounts:
            - name: scratch
              mountPath: /data
      volumes:
        # It must hold two full backups. Kubernetes deletes it with the pod.
        - name: scratch
          ephemeral:
            volumeClaimTemplate:
              spec:
                accessModes: [ReadWriteOnce]
                resources:
                  requests:
                    storage: 10G
