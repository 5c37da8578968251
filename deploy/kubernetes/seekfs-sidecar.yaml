# A job with a mount of its own, and the secret of seekfs.yaml. It needs Kubernetes 1.29, for containers that begin before the job and end after it.
apiVersion: batch/v1
kind: Job
metadata:
  name: seekfs-sidecar
  namespace: object
spec:
  template:
    spec:
      restartPolicy: Never
      initContainers:
        - name: seekfs
          image: lsfs:with-shell
          restartPolicy: Always
          command: [sh, -c, "mkdir -p /data/training; exec seekfs mount training /data/training --version 1 --allow-other"]
          envFrom:
            - secretRef: {name: seekfs}
          env:
            - {name: SEEKFS_S3_ENDPOINT, value: "http://minio:9000"}
            - {name: SEEKFS_CACHE_L2_SEGMENT_PATH, value: /cache}
            - {name: SEEKFS_CACHE_L2_SSD_GIB, value: "10"}
          securityContext: {privileged: true, runAsUser: 0}
          startupProbe:
            exec: {command: [mountpoint, -q, /data/training]}
            periodSeconds: 1
            failureThreshold: 60
          volumeMounts:
            - {name: cache, mountPath: /cache}
            - {name: data, mountPath: /data, mountPropagation: Bidirectional}
      containers:
        - name: job
          image: debian:bookworm-slim
          command: [find, /data/training]
          volumeMounts:
            - {name: data, mountPath: /data, mountPropagation: HostToContainer}
      volumes:
        - {name: cache, emptyDir: {}}
        - {name: data, emptyDir: {}}
