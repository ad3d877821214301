# The Service for Redis clients. They expect to read their own writes on every connection of their pool, so each client pod
# stays with one node while that node is ready. Affinity applies to a whole Service, which is why HTTP has a separate one.
apiVersion: v1
kind: Service
metadata:
  name: kvgossip-redis
  labels:
    app.kubernetes.io/name: kvgossip
spec:
  type: ClusterIP
  sessionAffinity: ClientIP
  sessionAffinityConfig:
    clientIP:
      timeoutSeconds: 86400 # the maximum; it counts from the client's latest new connection
  selector:
    app.kubernetes.io/name: kvgossip
  ports:
    - name: redis
      port: 6379
      targetPort: redis
