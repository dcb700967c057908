# docs/operate/kubernetes.md describes the installation, and how to create the three secrets.

# No image is published yet. Build it with `make release` or ops/deploy/docker/Dockerfile, and push it to your registry.
image:
  repository: mortise
  tag: "0.1.0"
  # Pins the image, such as sha256:0123….
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes: 1, or at least 3. Decommission a node before you lower it.
replicas: 3

# The update strategy of the nodes' StatefulSet. With the type OnDelete, an upgrade restarts no node.
updateStrategy:
  type: RollingUpdate

# An admission policy that holds a rollout while the cluster cannot lose a node. It is a cluster-wide object.
rolloutPolicy:
  enabled: true

# Before an upgrade changes anything, jobs check the new configuration with the new image and secrets.
configCheck:
  enabled: true

# A cluster with several regions has one release for each. The region cannot change later, and becomes part of FULLNAME.
region: ""
# The gossip addresses of the other regions, such as [mortise-us-peers.locks.svc.cluster.local:7423].
join: []

# Standalone gateways. If there are any, the client service leads to them instead of the nodes, and the clients'
# connections take none of the nodes' memory. Run at least two.
gateways:
  replicas: 0
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  # Settings that override those of `config`.
  config: {}
  podTemplate: {}
  container: {}

# One pod that holds evictions and rollouts while a shard cannot lose another voter.
guard:
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 256Mi}
  podTemplate: {}
  container: {}

# The init job and the jobs of configCheck.
jobs:
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  podTemplate: {}
  container: {}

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
  # The number of nodes in all regions. 0 selects `replicas`.
  nodes: 0
  # The longest TTL plus lock-delay of your clients. A new cluster that replaces an earlier one of this release grants
  # no lock until that much time has passed since the old one stopped.
  longestTTLSeconds: 660
  # Wait even if the chart finds no sign of an earlier installation. It cannot in a new namespace, or under
  # `helm template`, which Argo CD uses.
  reinstall: false
  # Further arguments, such as [--shards, "16"].
  args: []

# Server settings, as in docs/reference/config.md. They override those of the chart, and a change restarts the pods.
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
  # Of the volume claims. Like the size and the class, they cannot change later.
  labels: {}
  annotations: {}
  # The StatefulSet's persistentVolumeClaimRetentionPolicy. By default, claims are never deleted.
  retentionPolicy: {}

# There is no CPU limit, because throttling delays lease renewals. Nodes reject new locks near the memory limit;
# docs/operate/sizing.md has a sizing table. Without a CPU limit, a server admits sessions by its host's cores and its
# memory limit, up to 4,096 with 2Gi. Request one CPU for every 2,500 sessions that a pod serves.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

service:
  type: ClusterIP
  labels: {}
  annotations: {}
  # Further fields of the service, such as loadBalancerSourceRanges.
  spec: {}

# The headless service.
peersService:
  labels: {}
  annotations: {}

podDisruptionBudget:
  enabled: true

# Admit only the chart's pods to the nodes' internal ports. The metrics port stays open.
networkPolicy:
  enabled: true
  # The servers of the other regions, as NetworkPolicyPeers, such as [{ipBlock: {cidr: 10.2.0.0/16}}].
  peers: []
  # Who may connect to the nodes' client ports, in the same form. Empty admits everyone.
  clients: []

# A PodMonitor for the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}
  # Further fields of its endpoint, such as interval and relabelings.
  endpoint: {}

clusterDomain: cluster.local
fullnameOverride: ""

# For all objects.
commonLabels: {}
commonAnnotations: {}

# For all pods.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# The pods do not call the Kubernetes API, and mount no token. `extraObjects` can create the account.
serviceAccountName: ""
# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# For the nodes, the gateways and the guard.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
extraContainers: []

# Any other field of the nodes' pod template and of its first container, such as {spec: {initContainers: [...]}} and
# {livenessProbe: {failureThreshold: 3}}. Maps are merged into those of the chart, and lists replace them. `gateways`,
# `guard` and `jobs` have the same two values for their own pods.
podTemplate: {}
container: {}

# Further objects, such as an Ingress or a Certificate. They are rendered as templates.
extraObjects: []
