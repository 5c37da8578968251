# A cache for the bucket `seekfs` of the MinIO in the namespace `object`: kubectl apply -f deploy/kubernetes/seekfs.yaml
apiVersion: v1
kind: Secret
metadata:
  name: seekfs
  namespace: object
stringData:
  SEEKFS_S3_ACCESS_KEY_ID: minioadmin
  SEEKFS_S3_SECRET_ACCESS_KEY: minioadmin
  # Who reads must send it: Authorization: Bearer ...
  SEEKFS_API_TOKENS: '{"*" = "change-me"}'
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: seekfs
  namespace: object
spec:
  serviceName: seekfs
  replicas: 1
  selector:
    matchLabels: {app: seekfs}
  template:
    metadata:
      labels: {app: seekfs}
    spec:
      securityContext: {fsGroup: 1000, runAsUser: 1000}
      containers:
        - name: seekfs
          image: lsfs:with-shell
          command: [seekfs, --log, info, serve]
          envFrom:
            - secretRef: {name: seekfs}
          env:
            - {name: SEEKFS_API_LISTEN, value: "0.0.0.0:7070"}
            - {name: SEEKFS_S3_ENDPOINT, value: "http://minio:9000"}
            - {name: SEEKFS_S3_BUCKET, value: seekfs}
            - {name: SEEKFS_CACHE_L2_SEGMENT_PATH, value: /cache}
            - {name: SEEKFS_CACHE_L2_SSD_GIB, value: "18"}
          ports:
            - {name: http, containerPort: 7070}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
          # Not /readyz: a cache whose store is away still serves what it has.
          readinessProbe:
            httpGet: {path: /healthz, port: http}
          volumeMounts:
            - {name: cache, mountPath: /cache}
  volumeClaimTemplates:
    - metadata:
        name: cache
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
---
apiVersion: v1
kind: Service
metadata:
  name: seekfs
  namespace: object
spec:
  selector: {app: seekfs}
  ports:
    - {name: http, port: 7070, targetPort: http}
