# Package of the Proxmox VE storage plugin (`make packages`).
name: cairn-proxmox
arch: all
version: ${VERSION}
section: admin
priority: optional
maintainer: cairn <https://github.com/cairnstore/cairn>
vendor: cairn
homepage: https://github.com/cairnstore/cairn
license: Apache-2.0
description: |
  Proxmox VE storage plugin for cairn
  Provides VM and container disks, snapshots, linked clones and live migration
  on a cairn cluster whose hosts are the Proxmox nodes.
depends: ["cairn (>= ${DEB_VERSION})", libpve-storage-perl]

contents:
  - src: cmd/proxmox/perl5/Cairn/Proxmox/*.pm
    dst: /usr/share/perl5/Cairn/Proxmox/
  - src: cmd/proxmox/perl5/PVE/Storage/Custom/*.pm
    dst: /usr/share/perl5/PVE/Storage/Custom/
  - src: docs/how-to/proxmox.md
    dst: /usr/share/doc/cairn-proxmox/proxmox.md
  - src: LICENSE
    dst: /usr/share/doc/cairn-proxmox/copyright

# The trigger makes Proxmox restart its daemons, so that they load the plugin.
deb:
  compression: zstd
  triggers:
    activate_noawait: [pve-api-updates]
