# Needs the secret "fencepost"; see ../README.md.
apiVersion: v1
kind: Service
metadata:
  name: nodes
  namespace: fencepost
spec:
  clusterIP: None
  # No node is ready until the nodes have found each other and elected a leader.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: fencepost}
  ports:
    - {name: peer, port: 7001}
    - {name: client, port: 7101}
    - {name: https, port: 7201}
---
apiVersion: v1
kind: Service
metadata:
  name: api
  namespace: fencepost
spec:
  selector: {app.kubernetes.io/name: fencepost}
  ports:
    - {name: https, port: 7201}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: fencepost
  namespace: fencepost
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: fencepost}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: fencepost
  namespace: fencepost
spec:
  serviceName: nodes
  # Scaling does not change the membership: use `fencepost member`.
  replicas: 3
  # The first pod cannot become ready without a second.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, and with Parallel it stops a pod while another is unready.
  # ../README.md has the loop that restarts the pods instead.
  updateStrategy:
    type: OnDelete
    rollingUpdate: null # Clears the default from a set that was created with another strategy.
  selector:
    matchLabels: {app.kubernetes.io/name: fencepost}
  template:
    metadata:
      labels: {app.kubernetes.io/name: fencepost}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: fencepost}
      containers:
        - name: fencepost
          image: registry.example/fencepost:local # Replace with the image that you pushed.
          args: [node, start, --config, /etc/fencepost/$(POD).toml, --start-wait, 9m]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            # A pod on an empty volume must not found the cluster again. It waits, and `node init` founds it once.
            - {name: FENCEPOST_CLUSTER_BOOTSTRAP, value: "false"}
            # Below the volume's root, which may contain lost+found.
            - {name: FENCEPOST_NODE_DATA_DIR, value: /var/lib/fencepost/data}
            - {name: FENCEPOST_NODE_PEER, value: "0.0.0.0:7001"}
            - {name: FENCEPOST_NODE_CLIENT, value: "0.0.0.0:7101"}
            - {name: FENCEPOST_NODE_HTTP, value: "0.0.0.0:7201"}
            - {name: FENCEPOST_TLS_CA, value: /etc/fencepost/ca.crt}
            - {name: FENCEPOST_TLS_CERT, value: /etc/fencepost/$(POD).crt}
            - {name: FENCEPOST_TLS_KEY, value: /etc/fencepost/$(POD).key}
          # Secrets that resources name with url_env.
          envFrom:
            - secretRef: {name: fencepost-environment, optional: true}
          ports:
            - {name: peer, containerPort: 7001}
            - {name: client, containerPort: 7101}
            - {name: https, containerPort: 7201}
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 3
            timeoutSeconds: 2
          # No CPU limit: throttling causes elections. For memory, see docs/tuning.md.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/fencepost}
            - {name: config, mountPath: /etc/fencepost, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, secret: {secretName: fencepost, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
