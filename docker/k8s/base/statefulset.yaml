apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvgossip
  labels:
    app.kubernetes.io/name: kvgossip
spec:
  serviceName: kvgossip-peers
  replicas: 3
  # Nodes can start in any order: each one finds its peers as they come up.
  podManagementPolicy: Parallel
  # During a rolling update, lets DNS caches learn a restarted pod's address before the next pod stops, because Sentinel
  # clients may then need it. Kubernetes before 1.34 ignores this with Parallel, and has only the preStop delay.
  minReadySeconds: 30
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: kvgossip
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvgossip
    spec:
      # Covers the preStop delay and a graceful stop of at most ten seconds, with some margin.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      # Service links would inject variables such as KVGOSSIP_PORT among the node's settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvgossip
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvgossip
      containers:
        - name: kvgossip
          image: kvgossip
          args: ["serve"]
          env:
            - name: KVGOSSIP_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: KVGOSSIP_CLUSTER
              value: kvgossip
            - name: KVGOSSIP_LISTEN
              value: ":7700"
            - name: KVGOSSIP_REDIS_LISTEN
              value: ":6379"
            # Sentinel clients all use one pod, which they reach at the host name of KVGOSSIP_ADVERTISE_API.
            - name: KVGOSSIP_REDIS_MASTER
              value: shared
            - name: KVGOSSIP_PEER_LISTEN
              value: ":7701"
            # Advertise the pod's stable DNS name, because its IP address may change with every restart.
            - name: KVGOSSIP_ADVERTISE_PEER
              value: $(KVGOSSIP_NODE).kvgossip-peers:7701
            # The client address that `kvgossip members` shows. It matches the certificate and resolves from any namespace.
            - name: KVGOSSIP_ADVERTISE_API
              value: $(KVGOSSIP_NODE).kvgossip-peers.$(POD_NAMESPACE).svc:7700
            - name: KVGOSSIP_SEEDS
              value: kvgossip-peers:7701
            # The name may lead only to this pod while the others start, or while DNS caches are stale, typically for 30 s.
            # A pod with an empty volume must stay unready for longer than that, or it would report existing keys as missing.
            - name: KVGOSSIP_WAIT_FOR_SEEDS
              value: 2m
            # A subdirectory, because the root of the volume may contain lost+found. It also stores the replica ID.
            - name: KVGOSSIP_DATA_DIR
              value: /data/node
            - name: KVGOSSIP_SECRET_FILE
              value: /etc/kvgossip/secret
            - name: KVGOSSIP_TLS_CERT
              value: /etc/kvgossip/tls.crt
            - name: KVGOSSIP_TLS_KEY
              value: /etc/kvgossip/tls.key
            - name: KVGOSSIP_TLS_CA
              value: /etc/kvgossip/ca.crt
            - name: KVGOSSIP_ACCOUNTS
              value: /etc/kvgossip/accounts
            # Used by kvgossip commands inside the pod.
            - name: KVGOSSIP_TOKEN_FILE
              value: /etc/kvgossip/token
          ports:
            - name: http
              containerPort: 7700
            - name: redis
              containerPort: 6379
            - name: peers
              containerPort: 7701
          # Opening a large data directory can take minutes. The other probes start only after this one succeeds.
          startupProbe:
            httpGet:
              path: /livez
              port: http
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet:
              path: /livez
              port: http
              scheme: HTTPS
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A partitioned node stays ready. An empty, restored or restarted node is unready while it catches up.
          # The other two probes succeed in the meantime, so it is not restarted while it waits.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
              scheme: HTTPS
            periodSeconds: 5
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              # Gives the Service time to stop routing clients to this pod, and the previous pod of a rolling update time
              # to settle.
              sleep:
                seconds: 10
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /data
            - name: security
              mountPath: /etc/kvgossip
              readOnly: true
      volumes:
        # A running node reloads changed accounts and certificates automatically.
        - name: security
          projected:
            defaultMode: 0440 # readable by the group that fsGroup sets
            sources:
              - secret:
                  name: kvgossip-secret
                  items:
                    - key: secret
                      path: secret
              - secret:
                  name: kvgossip-tls
                  items:
                    - key: tls.crt
                      path: tls.crt
                    - key: tls.key
                      path: tls.key
                    - key: ca.crt
                      path: ca.crt
              - secret:
                  name: kvgossip-accounts
                  items:
                    - key: accounts
                      path: accounts
                    - key: token
                      path: token
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
