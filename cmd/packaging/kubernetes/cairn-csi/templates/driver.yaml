apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.cairnstore.github.io
spec:
  attachRequired: true
  podInfoOnMount: false
  fsGroupPolicy: File
  seLinuxMount: true
  storageCapacity: true
  volumeLifecycleModes: [Persistent]
