# A lockstep cluster of three pods: push the image to your registry, name it below, and `kubectl apply -f` this file.
# A node's identity is in its volume. A pod that comes back with its volume goes on. A pod with a new volume waits for
#   kubectl exec lockstep-0 -- lockstep member replace lockstep-2
# A new image does not change the machine's version. When the rollout is over, run
#   kubectl exec lockstep-0 -- lockstep machine upgrade --configured
# The members are recorded in the cluster's log, so changing `replicas` alone adds or removes no member.
# kubernetes-shard.sh makes the manifest of a further shard from this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
data:
  lockstep.toml: |
    cluster = "demo"
    machine = "kv"
    insecure = true # no TLS: only the NetworkPolicy below keeps outsiders away

    [node.lockstep-0]
    client = "lockstep-0.lockstep:7401"
    peer = "lockstep-0.lockstep:7501"

    [node.lockstep-1]
    client = "lockstep-1.lockstep:7401"
    peer = "lockstep-1.lockstep:7501"

    [node.lockstep-2]
    client = "lockstep-2.lockstep:7401"
    peer = "lockstep-2.lockstep:7501"
---
# Gives each pod its name. The nodes must find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: lockstep}
  ports:
  - {name: client, port: 7401}
  - {name: peer, port: 7501}
  - {name: monitor, port: 7601}
---
# For clients: lockstep-client:7401 leads to a node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: lockstep-client
  labels: {app.kubernetes.io/name: lockstep}
spec:
  selector: {app.kubernetes.io/name: lockstep}
  ports:
  - {name: client, port: 7401}
---
# Label the pods of your application with lockstep-client: "true". Any pod may watch the page and the metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: lockstep}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app.kubernetes.io/name: lockstep}
  - from:
    - podSelector:
        matchLabels: {lockstep-client: "true"}
    ports: [{port: 7401}]
  - ports: [{port: 7601}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  serviceName: lockstep
  replicas: 3
  podManagementPolicy: Parallel # no pod is ready before all three have met
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockstep, lockstep-client: "true"} # a shard's relay is a client of the other shards
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # their variables begin with LOCKSTEP_, like lockstep's settings
      affinity:
        podAntiAffinity: # one pod on each computer; remove this for a test on a single computer
          requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: lockstep}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: lockstep
        image: lockstep:0.1.0
        env:
        - name: LOCKSTEP_NODE
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - {name: LOCKSTEP_LISTEN_CLIENT, value: "0.0.0.0:7401"}
        - {name: LOCKSTEP_LISTEN_PEER, value: "0.0.0.0:7501"}
        - {name: LOCKSTEP_LISTEN_MONITOR, value: "0.0.0.0:7601"}
        ports:
        - {name: client, containerPort: 7401}
        - {name: peer, containerPort: 7501}
        - {name: monitor, containerPort: 7601}
        startupProbe: # reading a long log may take ten minutes
          httpGet: {path: /livez, port: monitor}
          periodSeconds: 2
          failureThreshold: 300
        livenessProbe:
          httpGet: {path: /livez, port: monitor}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe: # a rolling restart waits here until the node has caught up
          httpGet: {path: /readyz, port: monitor}
          periodSeconds: 2
          timeoutSeconds: 2
        resources:
          requests: {cpu: 500m, memory: 512Mi}
          limits: {memory: 2Gi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: data, mountPath: /var/lib/lockstep}
        - {name: config, mountPath: /etc/lockstep, readOnly: true}
      volumes:
      - name: config
        configMap: {name: lockstep}
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 10Gi}
