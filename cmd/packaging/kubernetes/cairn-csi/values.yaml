# cairn's container image. A string, such as registry.example/cairn:1.1.0, also works and is used as it is.
image:
  repository: cairn
  tag: "" # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: [] # such as [{name: registry}]

# Secret with the controller's credential, of the role operator. Create the files with
# `cairn login TOKEN --to DIR`, then the Secret with `kubectl create secret generic NAME --from-file=DIR`.
login: cairn-login

# kubelet's --root-dir on the nodes.
kubeletDir: /var/lib/kubelet

# Runtime directory of the device service on the nodes.
service: /run/cairn/device

# Selects the nodes on which pods can use volumes. {} selects all nodes.
nodeSelector: {}

# Selects the nodes that may run the controller, and so receive its credential.
controllerNodeSelector: {}

# Creates, deletes and publishes volumes. The replicas elect leaders, and run on different nodes if there are several.
controller:
  replicas: 2
  # Shortens the failover from a node that is declared out of service by up to 20 seconds. The controller may then
  # read and delete every pod.
  deleteLostPods: true
  priorityClassName: system-cluster-critical
  tolerations: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}

# Formats and mounts volumes. e2fsck runs here, and needs much memory for a large volume.
node:
  priorityClassName: system-node-critical
  tolerations: [{operator: Exists}]
  resources:
    requests: {cpu: 10m, memory: 40Mi}

# The device service carries the I/O of a node's volumes, so a CPU or memory limit would stall it.
device:
  # false: each node runs its own cairn-device.service instead.
  # auto: true, unless the driver is already installed without this DaemonSet.
  enabled: auto
  # Secret with the nodes' credential, of the role attach.
  login: cairn-node-login
  # Kernel modules on the nodes.
  modulesDir: /lib/modules
  # Port of the liveness probe, on the node's loopback interface.
  healthPort: 9809
  extraArgs: []
  priorityClassName: system-node-critical
  tolerations: [{operator: Exists}]
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# Liveness probes of the drivers, the registrar and the device service.
probes:
  enabled: true
  periodSeconds: 20
  timeoutSeconds: 10
  failureThreshold: 6

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.12.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
  snapshotMetadata: registry.k8s.io/sig-storage/csi-snapshot-metadata:v1.0.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.17.0
  livenessProbe: registry.k8s.io/sig-storage/livenessprobe:v2.19.0
sidecarLogLevel: 0 # 5 logs each call
sidecarArgs: {} # further arguments, such as {provisioner: [--kube-api-qps=50]}
sidecarResources:
  requests: {cpu: 5m, memory: 24Mi}

# Volume snapshots and group snapshots. Each is installed only if the cluster has its CRDs (v1).
# They also need the snapshot-controller.
snapshots: true
groupSnapshots: false

# Changed block tracking for backup software. Requires the CRD SnapshotMetadataService (v1beta1).
changedBlocks: false

# Kubernetes refuses a change of fsType, reclaimPolicy or parameters: delete the class before such an upgrade.
storageClass:
  create: true
  name: cairn
  default: false
  fsType: ext4
  reclaimPolicy: Delete
  mountOptions: []
  parameters: {} # replicas, domain, tenant, encrypt, thick, keep, iops, bandwidth, min-iops, min-bandwidth

# The VolumeSnapshotClass and the VolumeGroupSnapshotClass.
snapshotClass:
  create: true
  name: cairn
  default: false
  deletionPolicy: Delete
