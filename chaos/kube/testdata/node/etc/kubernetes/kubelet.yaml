apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
# What User-mode Linux lacks, or is too slow for.
cgroupsPerQOS: false
cpuCFSQuota: false
enforceNodeAllocatable: []
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
evictionHard: {memory.available: 10Mi}
# The images cannot be pulled again.
imageGCHighThresholdPercent: 100
runtimeRequestTimeout: 10m
# The test kills the same containers many times, and waits for each node failure to be noticed.
featureGates: {KubeletCrashLoopBackOffMax: true}
crashLoopBackOff: {maxContainerRestartPeriod: 5s}
nodeLeaseDurationSeconds: 12
# kubelet notices a resized claim when it next syncs the pod.
syncFrequency: 15s
