# The name of the Service and of the other objects, instead of RELEASE-warren. Nodes find their data by it, so keep it.
fullnameOverride: ""

# An odd number. Read docs/guides/kubernetes.md before you lower it.
replicas: 3

image:
  # Where you pushed the result of `make image`.
  repository: warren
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

auth:
  # The administrator that the first boot creates. An empty password means a generated one.
  username: admin
  password: ""
  # A Secret with the keys username, password and cluster-secret, instead of the generated one.
  # Set it if your tool renders the chart without access to the cluster: each rendering would generate other secrets.
  existingSecret: ""

# Beside rabbitmq_management and rabbitmq_prometheus. The ports of their protocols are added to the Service.
plugins: []

# Lines in the syntax of rabbitmq.conf. They override the chart's own.
config: ""

definitions:
  # A Secret with definitions that every boot imports. A new cluster then has only the users that they list.
  secretName: ""
  key: definitions.json

tls:
  # A Secret with tls.crt and tls.key. It adds a TLS listener for each protocol and for the HTTP API.
  secretName: ""
  # Closes the listeners without TLS, except the one for metrics.
  only: false
  # Requires of clients a certificate from the Secret's ca.crt, except for the HTTP API.
  verifyClients: false
  # A Secret with tls.crt, tls.key and ca.crt, if the nodes are to encrypt their traffic with certificates instead of the
  # cluster secret. The certificate must allow server and client use, and name *.NAME-nodes.NAMESPACE. Set it at
  # installation: nodes with and without it refuse each other.
  peerSecretName: ""

persistence:
  size: 10Gi
  # Empty means the cluster's default.
  storageClass: ""

# Scheduled backups. See docs/guides/scheduled-backups.md.
backup:
  # s3://BUCKET/PREFIX, or the path of an extra volume that all pods mount. Empty means no backups.
  destination: ""
  interval: 1d
  # Shifts the runs from midnight UTC.
  offset: 0s
  keep: 7
  s3:
    # Empty means AWS.
    endpoint: ""
    region: ""
    # A Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    secretName: ""

# An existing ServiceAccount for the pods, such as one with a role for the backups' bucket.
serviceAccountName: ""

# The memory alarm follows the limit.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

service:
  type: ClusterIP
  annotations: {}

# The web UI and the HTTP API. With tls.only, add your controller's annotation for an HTTPS backend.
ingress:
  enabled: false
  hostname: ""
  className: ""
  annotations: {}
  # A Secret with the certificate that the controller presents.
  tlsSecretName: ""

# Spreads each queue's replicas over the pods' zones.
zoneAwareness:
  enabled: false
  # Kubernetes 1.35 and later copy this label from a machine to its pods. A pod without it does not start.
  podLabel: topology.kubernetes.io/zone

# required: never two pods on one machine. preferred: only if there is no other place.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Further environment variables, as in a container's env.
extraEnv: []
# As in a pod's volumes and a container's volumeMounts.
extraVolumes: []
extraVolumeMounts: []

# Set to null where the platform assigns the ids.
podSecurityContext:
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch

# A pod that is deleted waits for most of this time until no queue would lose its majority without it.
terminationGracePeriodSeconds: 600

podDisruptionBudget:
  enabled: true

# Both need the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}
alerts:
  enabled: false
  # WarrenOldMessages fires when a message has waited longer than this. 0 leaves that alert out.
  maxMessageAgeSeconds: 3600
  labels: {}
