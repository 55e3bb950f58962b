# Three nodes on three machines. Set the image first, and the size and the class of the disks. The pods start when the secret
# with their certificates exists: docs/DEPLOYMENT_GUIDE.md has the commands.
apiVersion: v1
kind: ConfigMap
metadata:
  name: tercet
data:
  cluster.toml: |
    cluster = "tercet"
    data_dir = "/var/lib/tercet/data"
    log_format = "json"

    # By default the log keeps all events, until the disks are full. See docs/RETENTION.md.
    # [log]
    # retention_bytes = "50GiB"
    # retention_age = "7d"

    [http]
    listen = "[::]:9201"

    [[nodes]]
    id = 1
    client = "tercet-0.tercet:9001"
    peer = "tercet-0.tercet:9101"

    [[nodes]]
    id = 2
    client = "tercet-1.tercet:9001"
    peer = "tercet-1.tercet:9101"

    [[nodes]]
    id = 3
    client = "tercet-2.tercet:9001"
    peer = "tercet-2.tercet:9101"
  # What each client may do.
  clients.toml: |
    # [billing]
    # admin = true
---
apiVersion: v1
kind: Service
metadata:
  name: tercet
  labels: { app: tercet }
spec:
  clusterIP: None
  # A new cluster starts when all nodes have connected, so they must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app: tercet }
  ports:
    - { name: clients, port: 9001 }
    - { name: peers, port: 9101 }
    - { name: http, port: 9201 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tercet
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: tercet }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tercet
spec:
  serviceName: tercet
  replicas: 3
  # One after the other, the first start would wait forever.
  podManagementPolicy: Parallel
  # An automatic update could stop a second node while one is down. Delete the pods one by one, as in
  # docs/playbooks/upgrade.md.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: tercet }
  template:
    metadata:
      labels: { app: tercet }
      annotations: { kubectl.kubernetes.io/default-container: tercet }
    spec:
      terminationGracePeriodSeconds: 30
      enableServiceLinks: false
      # The Pod Security Standard `restricted` accepts this.
      securityContext:
        runAsNonRoot: true
        seccompProfile: { type: RuntimeDefault }
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Otherwise, each start makes the files of the log writable for the group.
        fsGroupChangePolicy: OnRootMismatch
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: tercet }
      initContainers:
        # For a restore, it waits while the ConfigMap `tercet-hold` exists: see docs/playbooks/back-up-and-restore.md.
        - name: hold
          image: &image registry.example.com/tercet:0.7.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - { name: TERCET_CONFIG, value: "/etc/tercet/cluster.toml" }
            - { name: HOLD, valueFrom: { configMapKeyRef: { name: tercet-hold, key: hold, optional: true } } }
          command: ["/bin/sh", "-c", 'trap "exit 1" TERM; while [ -n "$HOLD" ]; do sleep 1; done']
          resources:
            requests: { cpu: "2", memory: 1Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/tercet }
            - { name: settings, mountPath: /etc/tercet }
      containers:
        - name: tercet
          image: *image
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          env:
            - { name: TERCET_CONFIG, value: "/etc/tercet/cluster.toml" }
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            # Without certificates, remove these two and TERCET_TLS_CERT, and the volume `certificates`.
            # Then set TERCET_SECURITY_ALLOW_PLAINTEXT to "true", and let only your own pods reach the nodes.
            - { name: TERCET_SECURITY_TLS_CERT, value: "/etc/tercet-certificates/$(POD_NAME).pem" }
            - { name: TERCET_SECURITY_CLIENTS, value: "/etc/tercet/clients.toml" }
            # For commands such as `kubectl exec tercet-0 -- tercet status`.
            - { name: TERCET_TLS_CERT, value: "/etc/tercet-certificates/$(POD_NAME).pem" }
            - { name: TERCET_SERVERS, value: "tercet-0.tercet:9001,tercet-1.tercet:9001,tercet-2.tercet:9001" }
          command: ["/bin/sh", "-c"]
          # Pod tercet-0 is node 1. `tercet format` leaves a formatted directory as it is. A new disk joins the cluster if
          # that runs. Then follow docs/playbooks/node-lost-its-disk.md, or add-and-remove-nodes.md.
          # The `client` addresses get the namespace, for clients in other ones. The `peer` addresses stay short, so that a copy in
          # another namespace finds its own peers.
          args:
            - |
              set -e
              export TERCET_NODE_ID=$((${HOSTNAME##*-} + 1))
              if timeout 5 tercet status > /dev/null 2>&1; then
                join=--join
              elif [ ! -e /var/lib/tercet/data/identity ] && ls /var/lib/tercet/*/identity > /dev/null 2>&1; then
                echo "this volume has old data, but no data directory; finish the restore, or move the old data back" >&2
                exit 2
              fi
              tercet format ${join-}
              settings=$(mktemp)
              sed "/^ *client/s/[.]tercet:/.tercet.$POD_NAMESPACE.svc:/" "$TERCET_CONFIG" > "$settings"
              exec tercet node --config "$settings"
          ports:
            - { name: clients, containerPort: 9001 }
            - { name: peers, containerPort: 9101 }
            - { name: http, containerPort: 9201 }
          livenessProbe:
            httpGet: { path: /livez, port: http }
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
          resources:
            requests: { cpu: "2", memory: 1Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/tercet }
            - { name: settings, mountPath: /etc/tercet }
            - { name: certificates, mountPath: /etc/tercet-certificates }
      volumes:
        - name: settings
          configMap: { name: tercet }
        - name: certificates
          secret: { secretName: tercet, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
