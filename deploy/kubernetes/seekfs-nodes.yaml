# A cache and a mount on each node, with the secret of seekfs.yaml: kubectl apply -f deploy/kubernetes/seekfs-nodes.yaml
#
# A pod gets each namespace as a folder of /data/all. It names the directory above the mount, so that it sees the next one after a restart:
#   volumes:      [{name: data, hostPath: {path: /mnt/seekfs}}]
#   volumeMounts: [{name: data, mountPath: /data, mountPropagation: HostToContainer, readOnly: true}]
apiVersion: v1
kind: ConfigMap
metadata:
  name: seekfs-nodes
  namespace: object
data:
  seekfs.toml: |
    [s3]
    endpoint = "http://minio:9000"
    bucket = "seekfs"
    [cache]
    l2_ssd_gib = 100
    l2.segment_path = "/cache"
    [api]
    listen = "0.0.0.0:7070"
    [[mount]]
    path = "/mnt/seekfs/all"
    follow = true
    allow_other = true
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: seekfs-nodes
  namespace: object
spec:
  selector:
    matchLabels: {app: seekfs-nodes}
  template:
    metadata:
      labels: {app: seekfs-nodes}
    spec:
      containers:
        - name: seekfs
          image: lsfs:with-shell
          # mkdir fails on a mount that a killed server has left; the next one removes that.
          command: [sh, -c, "mkdir -p /mnt/seekfs/all; exec seekfs --log info serve --config /etc/seekfs/seekfs.toml"]
          envFrom:
            - secretRef: {name: seekfs}
          securityContext: {privileged: true, runAsUser: 0}
          readinessProbe:
            exec: {command: [mountpoint, -q, /mnt/seekfs/all]}
          volumeMounts:
            - {name: config, mountPath: /etc/seekfs}
            - {name: cache, mountPath: /cache}
            - {name: mounts, mountPath: /mnt/seekfs, mountPropagation: Bidirectional}
      volumes:
        - {name: config, configMap: {name: seekfs-nodes}}
        - {name: cache, hostPath: {path: /var/cache/seekfs, type: DirectoryOrCreate}}
        - {name: mounts, hostPath: {path: /mnt/seekfs, type: DirectoryOrCreate}}
