# Container image with the cairn binary, e2fsprogs and xfsprogs (see ../Dockerfile).
image: cairn:latest

# Name of the Secret with the controller's credentials. Create the files with
# `cairn login TOKEN --to DIR`, then the Secret with
# `kubectl create secret generic cairn-login --from-file=DIR`.
login: cairn-login

# Runtime directory of cairn-device.service on the nodes.
service: /run/cairn/device

# Selects the nodes that run that service. {} selects all nodes.
nodeSelector: {}

# Selects the nodes that may run the controller, and so receive its credentials.
controllerNodeSelector: {}

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.2.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.8.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.13.1
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.2.0
  snapshotMetadata: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.0.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.13.0

# Volume snapshots. Requires the snapshot-controller and its CRDs in the cluster.
snapshots: true
groupSnapshots: false

# Changed block tracking for backup software. Requires the CRD
# SnapshotMetadataService (v1beta1) in the cluster.
changedBlocks: false

storageClass:
  create: true
  name: cairn
  default: false
  fsType: ext4
  reclaimPolicy: Delete
  parameters: {} # replicas, domain, tenant, encrypt, thick, iops, bandwidth, min-iops, min-bandwidth
