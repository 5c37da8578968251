# docs/deploying.md has examples.
fullnameOverride: ""
image:
  repository: lsfs
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# 1, or 3 and more. Change it only with `helm upgrade`, which moves replicas off the pods that go.
replicas: 3
# A ready node has caught up. This is time for leaders and clients to return to it before the next one goes.
minReadySeconds: 30

storage:
  size: 100Gi
  storageClass: ""
resources:
  requests: {cpu: "2", memory: 4Gi}

clusterDomain: cluster.local
# Listen on IPv6 as well as IPv4.
ipv6: false
# Spread the pods over zones, and make each pod's zone its rack. It needs Kubernetes 1.35.
rackAwareness:
  enabled: false
  # For older versions, if something else gives each pod the label topology.kubernetes.io/zone before it starts.
  podsHaveZoneLabel: false
  # Let consumers whose client.rack is a zone read from the replica there.
  fetchFromFollower: false

# TLS for clients and between nodes. Give one of existingSecret and issuerRef.
tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt.
  existingSecret: ""
  # An issuer of cert-manager that fills in ca.crt, as {name: ca, kind: Issuer}.
  issuerRef: {}

# Require a certificate, a password or a token, and deny what no ACL allows. It needs TLS.
auth:
  enabled: false
  # Such as User:root.
  superUsers: []
  # Lines of a policy file, such as "p, shop, orders-*, produce".
  acls: []

# A Service for each pod. Clients are told POD.DOMAIN:9094, or with NodePort POD.DOMAIN:(firstNodePort + ordinal).
external:
  enabled: false
  type: LoadBalancer
  domain: ""
  firstNodePort: 31092
  annotations: {}
  # Allow it without auth.enabled, so that whoever reaches it may do everything.
  insecure: false

# The bucket for tiered storage and tables.
store:
  # Such as s3://BUCKET/PREFIX.
  url: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
serviceAccount:
  annotations: {}

# More flags of `lsfs up`, such as --default-partitions=3.
extraArgs: []
extraEnv: []
podAnnotations: {}
# With soft, pods may share a machine.
podAntiAffinity: hard
nodeSelector: {}
tolerations: []
