# Only kvgossip pods may reach the peer port. The client ports are open to all; restrict them in an overlay if needed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kvgossip
  labels:
    app.kubernetes.io/name: kvgossip
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: kvgossip
  policyTypes:
    - Ingress
  ingress:
    - ports:
        - port: http
          protocol: TCP
        - port: redis
          protocol: TCP
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kvgossip
      ports:
        - port: peers
          protocol: TCP
