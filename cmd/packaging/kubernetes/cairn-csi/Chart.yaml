apiVersion: v2
name: cairn-csi
description: CSI driver that provides Kubernetes persistent volumes from a cairn cluster
type: application
# The build sets version and appVersion to cairn's version.
version: 0.0.0
kubeVersion: ">=1.30.0-0"
home: https://github.com/cairnstore/cairn
