# docs/operate/kubernetes.md describes the installation, and how to create the secrets and the trust bundle.
# FULLNAME is the release's name, preceded by "mortise-" unless it contains "mortise".

# A chart from a registry names the image that was published with it. With a chart from the source, build the image with
# `make release` or ops/deploy/docker/Dockerfile, push it to your registry, and set its repository here.
image:
  repository: mortise
  tag: "0.3.0"
  # Pins the image, such as sha256:0123….
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes: 1, or at least 3. Decommission a node before you lower it.
replicas: 3

# The update strategy of the nodes' StatefulSet. With the type OnDelete, an upgrade restarts no node.
updateStrategy:
  type: RollingUpdate

# An admission policy keeps a rollout from replacing a node while another node is not ready. It requires the right to
# create cluster-wide objects. Without the policy, a broken upgrade can reach all nodes; see "Without cluster-wide
# rights" in the guide.
rolloutPolicy:
  enabled: true

# Before an upgrade changes anything, jobs check the new configuration with the new image and secrets.
configCheck:
  enabled: true

# A cluster with several regions has one release for each. Its name must end in the region, as in mortise-eu.
region: ""
# The gossip addresses of the other regions, such as [mortise-us-peers.locks.svc.cluster.local:7423].
join: []

# Standalone gateways. If there are any, the client services lead to them instead of the nodes, and the clients'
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
  # The secret with tls.crt and tls.key of the nodes. Default: FULLNAME-tls. The certificate must be valid for
  # server and client authentication, and name peer.mortise.internal, FULLNAME.NAMESPACE.svc,
  # FULLNAME-headless.NAMESPACE.svc and *.FULLNAME-peers.NAMESPACE.svc.CLUSTER_DOMAIN.
  secret: ""
  # The secret with tls.crt and tls.key of a superuser, needed only to create the cluster. Default: FULLNAME-admin.
  adminSecret: ""
  # The CAs that the pods trust, in a ConfigMap or a Secret, such as the target of a trust-manager Bundle. The default
  # name is FULLNAME-trust. Do not name the nodes' secret if an issuer writes it: a new CA would then replace the old
  # one in a single step, which splits the cluster and loses its locks.
  trustBundle:
    kind: ConfigMap
    name: ""
    key: ca.crt

init:
  # A job runs `mortise server init`, which changes nothing if the cluster exists.
  enabled: true
  # The number of nodes in all regions. 0 selects `replicas`.
  nodes: 0
  # The longest TTL plus lock-delay of your clients. The job waits that long before it creates a cluster that replaces
  # an earlier one of this release.
  longestTTLSeconds: 660
  # Further arguments for a new cluster, such as [--shards, "16"].
  args: []

# Server settings, as in docs/reference/config.md. They override those of the chart, and a change restarts the pods.
config:
  auth:
    # SANs of certificates, and hashes from `mortise policy token`. The pods' manifests show `config`, so the chart
    # refuses a token.
    superusers: [admin]
  limits:
    # For each node or standalone gateway. Allow 2,000 for each requested CPU, and at most 2 for each MiB of memory. A
    # server cannot see its CPU request, so its own default would count all cores of the host.
    sessions: 2000
  log:
    format: json

zones:
  # How strictly pods are spread over zones and hosts: DoNotSchedule or ScheduleAnyway. DoNotSchedule requires at least
  # three of them, and for zones the label topology.kubernetes.io/zone on the hosts.
  spread: ScheduleAnyway
  hostSpread: DoNotSchedule
  # Take each node's zone from the pod label topology.kubernetes.io/zone, which Kubernetes 1.35 and later copy from the
  # host. It matters only with more pods than replicas per shard, and requires at least three zones.
  fromPodLabel: false

# Kubernetes rejects a change of the size, class, labels or annotations; see "Growing the volumes" in the guide.
persistence:
  size: 20Gi
  # Every grant waits for an fsync, so choose a class with low write latency. Empty selects the default class.
  storageClass: ""
  # Of the volume claims.
  labels: {}
  annotations: {}
  # The StatefulSet's persistentVolumeClaimRetentionPolicy. By default, claims are never deleted.
  retentionPolicy: {}

# There is no CPU limit, because throttling delays lease renewals. Nodes reject new locks near the memory limit;
# docs/operate/sizing.md has a sizing table. Change config.limits.sessions together with these.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

service:
  type: ClusterIP
  labels: {}
  annotations: {}
  # Further fields of the service, such as loadBalancerSourceRanges.
  spec: {}

# The service through which the nodes find each other.
peersService:
  labels: {}
  annotations: {}

podDisruptionBudget:
  enabled: true

# Admit only the chart's pods to the nodes' internal ports. The metrics port stays open, but names the teams only
# to a caller that the policy lets read all names.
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
  # Further fields of its endpoint, such as interval and relabelings. The metrics of each team need the token of an
  # identity with read on the prefix "": {authorization: {credentials: {name: SECRET, key: token}}}.
  endpoint: {}

clusterDomain: cluster.local

# For all objects.
commonLabels: {}
commonAnnotations: {}

# For all pods.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
# The init job calls the Kubernetes API, and gets an account of its own unless this is set. `extraObjects` can create
# the account.
serviceAccountName: ""
# Mounts a token in the servers' pods, with which they fetch the API server's signing keys. Set it if clients
# authenticate with their service accounts; see docs/operate/access.md. The servers' account needs no role.
serviceAccountIssuer: false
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

# For the nodes and the gateways.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
extraContainers: []

# Any other field of the nodes' pod template and of its first container, such as {spec: {initContainers: [...]}} and
# {livenessProbe: {failureThreshold: 3}}. Maps are merged into those of the chart, and lists replace them. `gateways`
# and `jobs` have the same two values for their own pods.
podTemplate: {}
container: {}

# Further objects, such as an Ingress or a Certificate. They are rendered as templates.
extraObjects: []
