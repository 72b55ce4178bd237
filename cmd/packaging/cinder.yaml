# Package of the OpenStack Cinder driver (`make packages`).
name: cairn-cinder
arch: all
version: ${VERSION}
section: net
priority: optional
maintainer: cairn <https://github.com/cairnstore/cairn>
vendor: cairn
homepage: https://github.com/cairnstore/cairn
license: Apache-2.0
description: |
  OpenStack Cinder driver for cairn
  Provides Cinder volumes, snapshots, clones and images on a cairn cluster
  whose hosts are the compute nodes.
depends: ["cairn (>= ${DEB_VERSION})", python3-cinder]

# The modes are explicit, because those of a checkout depend on the umask.
contents:
  - src: cmd/cinder/cairn.py
    dst: /usr/lib/python3/dist-packages/cinder/volume/drivers/cairn.py
    file_info: {mode: 0644}
  - src: docs/how-to/openstack.md
    dst: /usr/share/doc/cairn-cinder/openstack.md
    file_info: {mode: 0644}
  - src: LICENSE
    dst: /usr/share/doc/cairn-cinder/copyright
    file_info: {mode: 0644}

deb:
  compression: zstd
