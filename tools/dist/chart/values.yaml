# docs/kubernetes.md shows how to install, upgrade, scale and restore.

image: lockstep:0.8.0-dev # for your own machine, an image FROM this one that has the .so file
imagePullSecrets: []
machine: kv # a shipped machine, or the path of a .so file in the image
nodes: 3 # of each shard
shards: 1 # above 1, the machine must be one of entities

# Run `lockstep cluster init` when Helm installs the release. Tools that only render the chart, such as Argo CD, cannot tell an
# installation from an upgrade. With them, set this to false, and run that command by hand.
init: true
stopped: false # run no node and no backup; the volumes stay

storage: {size: 10Gi, className: "", labels: {}, annotations: {}} # of each node; Kubernetes lets none of these change later
resources: # of each node
  requests: {cpu: 500m, memory: 512Mi}
  limits: {memory: 2Gi}
onePodPerHost: true # among the nodes of a shard
# Spread the nodes of a shard evenly over zones. preferred: as far as possible; required: a pod waits for a host in the
# right zone, and hosts need the label topology.kubernetes.io/zone; none.
zoneSpread: preferred
nodeSelector: {}
tolerations: []
gracePeriodSeconds: 3600 # a pod that the cluster cannot spare waits so long before it is killed
minReadySeconds: 30 # a rollout waits after each pod, until the name service's caches have forgotten that pod's old address
settings: "" # more tables for lockstep.toml, such as "[raft]\nelection_timeout = '1s'"
listenHost: "[::]" # accepts IPv6 and IPv4; write 0.0.0.0 if the hosts' kernels have no IPv6 (ipv6.disable=1)
allowHosts: [] # more names for plaintext HTTP, such as that of an Ingress for the dashboard
logFormat: text # of the nodes; json writes one object for each line

commonLabels: {} # on all objects and pods; the nodes' volume claims get only those of `storage`
commonAnnotations: {}
service: {labels: {}, annotations: {}} # of all Services

# These apply to every pod: the nodes, the operator's client, the backup, and the Jobs.
podLabels: {}
podAnnotations: {}
priorityClassName: ""
serviceAccount:
  create: false
  name: "" # by default the release's name with `create`, and otherwise the namespace's default account
  annotations: {}
  automount: false # lockstep itself never calls the Kubernetes API
extraEnv: [] # for each of the chart's own containers
extraVolumeMounts: [] # likewise
extraVolumes: []
extraInitContainers: []
extraContainers: [] # in a Job these are native sidecars, so that the Job can finish; that needs Kubernetes 1.29

certificates:
  mode: own # own: the chart makes a CA; cert-manager: needs its csi-driver, too; none
  days: 365 # with own: how long a certificate is valid. Each `helm upgrade` renews all of them
  issuer: {} # with cert-manager: your issuer, such as {name: company, kind: ClusterIssuer}; by default a CA of this release

# The clients and their permissions. Each client gets the Secret RELEASE-client-NAME, with ca.crt, tls.crt and tls.key.
access:
  ops: [monitor, read, write, tail, operate, backup]
  backup: [backup]

backup:
  enabled: false
  keep: "" # such as 30d; by default the period that the backup's volume remembers, but at least 7d
  size: 50Gi
  className: "" # choose a class that does not fail together with the nodes' volumes
  labels: {} # of the backup's volume claim
  annotations: {}
  offsite: # docs/disaster-recovery.md
    remote: "" # an rclone remote and a path, such as offsite:demo; by default, nothing is copied
    secret: rclone # the Secret that has rclone.conf
    keep: "" # such as 90d; by default the period that the bucket remembers, but at least 30d

restore:
  enabled: false # stop all pods, and restore the backup into a new volume for each shard's first node
  offsite: false # download the backup from backup.offsite.remote, instead of reading the backup's volume
  until: "" # a time, or without shards a position; by default the backup's end
  alone: false # take no restore point of all shards; needed to go back to before the cluster had shards
  shards: [] # the numbers of the shards in the backup, if a removal has left a gap, such as [1, 2, 4]
  readOnly: false # fire no timer and offer no job, so that the restored state can be read

monitoring: # for the Prometheus Operator
  podMonitor: false
  alerts: false # the rules cover all releases, so turn them on in one
  labels: {} # by which your Prometheus selects both
