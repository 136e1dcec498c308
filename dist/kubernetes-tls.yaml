# A lockstep cluster of three pods with TLS. It needs cert-manager and cert-manager's csi-driver. Push the image to your
# registry, name it twice below, and `kubectl apply -f` this file instead of kubernetes.yaml.
# The driver makes a key for each pod, on the pod's computer, and renews it. No key of a node is in a Secret, so no pod
# can read another pod's key. But anybody who may create pods or CertificateRequests in this namespace can ask for any
# name: keep that permission to operators, or limit the names with cert-manager's approver-policy.
# A node is no client, so commands run in the pod lockstep-ops. A pod with a new volume waits for
#   kubectl exec deploy/lockstep-ops -- lockstep member replace lockstep-2
# A new image does not change the machine's version. When the rollout is over, run
#   kubectl exec deploy/lockstep-ops -- lockstep machine upgrade --configured
# The members are recorded in the cluster's log, so changing `replicas` alone adds or removes no member.
# kubernetes-shard.sh makes the manifest of a further shard from this file.
#
# The first three objects make a CA for this cluster. To use your company's issuer, remove them, and name it in the volumes.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: lockstep-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: lockstep-ca
spec:
  isCA: true
  commonName: lockstep-ca
  secretName: lockstep-ca
  duration: 87600h
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never} # a new key would part renewed pods from the others
  issuerRef: {name: lockstep-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: lockstep
spec:
  ca: {secretName: lockstep-ca}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
data:
  lockstep.toml: |
    cluster = "demo"
    machine = "kv"

    [node.lockstep-0]
    client = "lockstep-0.lockstep:7401"
    peer = "lockstep-0.lockstep:7501"
    certificate_name = "DNS:lockstep-0.lockstep"

    [node.lockstep-1]
    client = "lockstep-1.lockstep:7401"
    peer = "lockstep-1.lockstep:7501"
    certificate_name = "DNS:lockstep-1.lockstep"

    [node.lockstep-2]
    client = "lockstep-2.lockstep:7401"
    peer = "lockstep-2.lockstep:7501"
    certificate_name = "DNS:lockstep-2.lockstep"

    [tls]
    ca = "/etc/lockstep-tls/ca.crt"
    certificate = "/etc/lockstep-tls/tls.crt"
    key = "/etc/lockstep-tls/tls.key"
    relay_certificate = "/etc/lockstep-relay/tls.crt"
    relay_key = "/etc/lockstep-relay/tls.key"

    # Add a table for each application, and give its pods a volume like that of lockstep-ops. No restart is needed.
    [access.ops]
    certificate_name = "CN:lockstep-ops"
    permissions = ["monitor", "read", "write", "tail", "operate", "backup"]

    [access.backup]
    certificate_name = "CN:lockstep-backup"
    permissions = ["backup"]

    # Only shards have relays. A cluster that will never be one needs neither this table nor the volume `relay`.
    [access.relay]
    certificate_name = "CN:lockstep-relay"
    permissions = ["read", "write", "shard"]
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
        - {name: tls, mountPath: /etc/lockstep-tls, readOnly: true}
        - {name: relay, mountPath: /etc/lockstep-relay, readOnly: true}
      volumes:
      - name: config
        configMap: {name: lockstep}
      - name: tls
        csi:
          driver: csi.cert-manager.io
          readOnly: true
          volumeAttributes:
            csi.cert-manager.io/issuer-name: lockstep
            csi.cert-manager.io/common-name: ${POD_NAME}
            # The first name says which node this is. The others are hosts that clients dial.
            csi.cert-manager.io/dns-names: ${POD_NAME}.lockstep,lockstep-client,lockstep-client.${POD_NAMESPACE}.svc,localhost
            csi.cert-manager.io/key-usages: digital signature,server auth,client auth
            csi.cert-manager.io/duration: 168h
            csi.cert-manager.io/fs-group: "10001"
      - name: relay
        csi:
          driver: csi.cert-manager.io
          readOnly: true
          volumeAttributes:
            csi.cert-manager.io/issuer-name: lockstep
            csi.cert-manager.io/common-name: lockstep-relay
            csi.cert-manager.io/key-usages: digital signature,client auth
            csi.cert-manager.io/duration: 168h
            csi.cert-manager.io/fs-group: "10001"
  volumeClaimTemplates:
  - metadata: {name: data}
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 10Gi}
---
# The operator's client. It only waits for `kubectl exec`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lockstep-ops
  labels: {app.kubernetes.io/name: lockstep-ops}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep-ops}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockstep-ops, lockstep-client: "true"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: lockstep
        image: lockstep:0.1.0
        command: [sleep, infinity]
        env:
        - {name: LOCKSTEP_ENDPOINTS, value: "lockstep-0.lockstep:7401,lockstep-1.lockstep:7401,lockstep-2.lockstep:7401"}
        - {name: LOCKSTEP_CA, value: /etc/lockstep-tls/ca.crt}
        - {name: LOCKSTEP_CERTIFICATE, value: /etc/lockstep-tls/tls.crt}
        - {name: LOCKSTEP_KEY, value: /etc/lockstep-tls/tls.key}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {memory: 512Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: tls, mountPath: /etc/lockstep-tls, readOnly: true}
      volumes:
      - name: tls
        csi:
          driver: csi.cert-manager.io
          readOnly: true
          volumeAttributes:
            csi.cert-manager.io/issuer-name: lockstep
            csi.cert-manager.io/common-name: lockstep-ops
            csi.cert-manager.io/key-usages: digital signature,client auth
            csi.cert-manager.io/duration: 168h
            csi.cert-manager.io/fs-group: "10001"
