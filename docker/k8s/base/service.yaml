# The Service for HTTP clients. It routes to any ready pod, since every node serves both reads and writes.
apiVersion: v1
kind: Service
metadata:
  name: kvgossip
  labels:
    app.kubernetes.io/name: kvgossip
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: kvgossip
  ports:
    - name: http
      port: 7700
      targetPort: http
