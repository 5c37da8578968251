# A cluster of three nodes: kubectl apply -f deploy/kubernetes/lsfs.yaml
#
# Clients use lsfs:8400. The image is that of deploy/Dockerfile. Whoever reaches the pods may do everything, so use
# a NetworkPolicy, or TLS in place of --insecure: see docs/security.md.
apiVersion: v1
kind: Service
metadata:
  name: lsfs
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: lsfs}
  ports:
    - {name: clients, port: 8400}
    - {name: nodes, port: 8401}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lsfs
spec:
  serviceName: lsfs
  replicas: 3
  podManagementPolicy: Parallel
  # A ready node has caught up. This is time for leaders and clients to return to it before the next one goes.
  minReadySeconds: 30
  selector:
    matchLabels: {app: lsfs}
  template:
    metadata:
      labels: {app: lsfs}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: lsfs}
      containers:
        - name: lsfs
          image: lsfs
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          # The first address begins the cluster, but only while all three are new. A pod that has lost its volume joins again.
          args:
            - up
            - --data-dir=/data/node
            - --node-name=$(POD)
            - --bind-addr=0.0.0.0:8401
            - --advertise-addr=$(POD).lsfs.$(NS).svc
            - --start-join-addrs=lsfs-0.lsfs.$(NS).svc:8401,lsfs-1.lsfs.$(NS).svc:8401,lsfs-2.lsfs.$(NS).svc:8401
            - --insecure
          ports:
            - {name: clients, containerPort: 8400}
            - {name: nodes, containerPort: 8401}
          # This node has a quorum and has caught up. A partition that is down makes no pod unready.
          readinessProbe:
            httpGet: {path: /readyz, port: clients}
            timeoutSeconds: 5
          resources:
            requests: {cpu: "2", memory: 4Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lsfs
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: lsfs}
