# The .deb and .rpm packages. `make packages` sets the variables; ROOT is the directory tree
# that `make install` creates.
name: cairn
arch: ${ARCH}
version: ${VERSION}
section: admin
priority: optional
maintainer: cairn <https://github.com/cairnstore/cairn>
vendor: cairn
homepage: https://github.com/cairnstore/cairn
license: Apache-2.0
description: |
  Distributed block storage for virtual machines
  cairn replicates each volume across several hosts and serves it over NBD on the
  host where its VM runs. This package contains the command-line tool, the metadata
  node and the host daemon.

# For VMs, the routed storage network and the health of disks.
suggests: [qemu-system-x86, qemu-utils, bird2, smartmontools]

contents:
  - src: ${ROOT}/usr
    dst: /usr
    type: tree
    expand: true
  - dst: /etc/cairn
    type: dir
  - src: ../../site-functions/_cairn
    dst: /usr/share/zsh/vendor-completions/_cairn
    type: symlink
    packager: deb

scripts:
  postinstall: cmd/packaging/postinst
  preremove: cmd/packaging/prerm
  postremove: cmd/packaging/postrm

overrides:
  deb:
    depends: [passwd]
  rpm:
    depends: [shadow-utils]
    suggests: [qemu-kvm, qemu-img, bird, smartmontools]

rpm:
  compression: zstd
deb:
  compression: zstd
