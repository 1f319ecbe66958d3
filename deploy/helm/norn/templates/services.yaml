apiVersion: v1
kind: Service
metadata:
  {{- include "norn.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  ports:
    - {name: client, port: 2379, targetPort: client}
  selector:
    {{- include "norn.memberSelector" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "norn.metadata" (list . "-headless") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
  selector:
    {{- include "norn.memberSelector" . | nindent 4 }}
