# docs/deployment.md describes the installation, and how to create the three secrets.

# No image is published yet. Build ops/deploy/docker/Dockerfile, and push it to your registry.
image:
  repository: mortise
  tag: latest
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes: 1, or at least 3. Decommission a node before you lower it.
replicas: 3

# The secret with the cluster key, under the key cluster.key. Default: FULLNAME-key.
clusterKeySecret: ""

tls:
  # Without TLS, any pod that can connect can act as a node and release any lock.
  enabled: true
  # The secret with ca.crt, tls.crt and tls.key of the nodes. Default: FULLNAME-tls. The certificate must be valid for
  # server and client authentication, and name peer.mortise.internal, FULLNAME.NAMESPACE.svc and
  # *.FULLNAME-peers.NAMESPACE.svc.CLUSTER_DOMAIN.
  secret: ""
  # The secret with ca.crt, tls.crt and tls.key of a superuser, for the init job. Default: FULLNAME-admin.
  adminSecret: ""

init:
  # When the job `mortise server init` runs: install, always or never. It changes nothing if the cluster exists. With
  # `always`, an upgrade after the loss of all volumes can create a new cluster.
  when: install
  # Further arguments, such as [--shards, "16"].
  args: []

# Server settings, as in docs/config.md. They override those of the chart, and a change restarts the pods.
config:
  auth:
    superusers: [admin]
  log:
    format: json

zones:
  # How strictly pods are spread over zones and hosts: DoNotSchedule or ScheduleAnyway. DoNotSchedule for zones
  # requires the label topology.kubernetes.io/zone on the hosts.
  spread: ScheduleAnyway
  hostSpread: DoNotSchedule
  # Take each node's zone from the pod label topology.kubernetes.io/zone, which Kubernetes 1.35 and later copy from the
  # host. It matters only with more pods than replicas per shard, and requires at least three zones.
  fromPodLabel: false

persistence:
  size: 20Gi
  # Every grant waits for an fsync, so choose a class with low write latency. Empty selects the default class.
  storageClass: ""

# There is no CPU limit, because throttling delays lease renewals.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

service:
  type: ClusterIP
  annotations: {}

# Admit only the chart's pods to the internal ports. The client and metrics ports stay open.
networkPolicy:
  enabled: true

# A PodMonitor for the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}

clusterDomain: cluster.local
fullnameOverride: ""
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
