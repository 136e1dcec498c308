# A continuous backup of the cluster in kubernetes-tls.yaml. Name your image below, and `kubectl apply -f` this file.
# For the cluster in kubernetes.yaml, remove the volume `tls`, its mount, and the three variables that name its files.
# Give the claim a storage class that does not fail together with the nodes' volumes.
#   kubectl exec deploy/lockstep-backup -- lockstep backup verify --list /backup/demo
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: lockstep-backup
  labels: {app.kubernetes.io/name: lockstep-backup}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lockstep-backup
  labels: {app.kubernetes.io/name: lockstep-backup}
spec:
  strategy: {type: Recreate} # a single process may write to the folder
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockstep-backup, lockstep-client: "true"}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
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
        args: [backup, follow, /backup/demo, --keep, 7d]
        env:
        - {name: LOCKSTEP_ENDPOINTS, value: "lockstep-0.lockstep:7401,lockstep-1.lockstep:7401,lockstep-2.lockstep:7401"}
        - {name: LOCKSTEP_CA, value: /etc/lockstep-tls/ca.crt}
        - {name: LOCKSTEP_CERTIFICATE, value: /etc/lockstep-tls/tls.crt}
        - {name: LOCKSTEP_KEY, value: /etc/lockstep-tls/tls.key}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
          limits: {memory: 512Mi}
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: {drop: [ALL]}
        volumeMounts:
        - {name: backup, mountPath: /backup}
        - {name: tls, mountPath: /etc/lockstep-tls, readOnly: true}
      volumes:
      - name: backup
        persistentVolumeClaim: {claimName: lockstep-backup}
      - name: tls
        csi:
          driver: csi.cert-manager.io
          readOnly: true
          volumeAttributes:
            csi.cert-manager.io/issuer-name: lockstep
            csi.cert-manager.io/common-name: lockstep-backup
            csi.cert-manager.io/key-usages: digital signature,client auth
            csi.cert-manager.io/duration: 168h
            csi.cert-manager.io/fs-group: "10001"
